//! The assignors, which compute the target assignment of a group of the consumer type.
//!
//! **Invariant:** an assignor returns its own result unchanged. A new coordinator therefore needs no
//! stored target: it assigns again, starting from the partitions that the members have.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::subscription::Subscription;
use super::types::{PartitionSet, TopicPartition};
use super::uniform;
use crate::group::topics::{Topic, TopicId, Topics};

/// Its encoding is part of the stored format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::group) enum Assignor {
    /// Balances the partitions of all topics together, and moves few of them.
    #[default]
    Uniform,
    /// Gives each member the same range of partitions in topics of the same size, for joins.
    Range,
}

impl Assignor {
    pub(super) const ALL: [Self; 2] = [Self::Uniform, Self::Range];

    /// The value of the client's setting `group.remote.assignor`.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    /// Returns the new target of each member of the problem.
    pub(super) fn assign(self, problem: &Problem<'_>) -> Vec<PartitionSet> {
        match self {
            Self::Uniform => uniform::assign(problem),
            Self::Range => assign_ranges(problem),
        }
    }
}

/// The input of an assignor. Topics, audiences and members refer to each other by their indexes.
#[derive(Debug, Default)]
pub(super) struct Problem<'a> {
    pub(super) topics: Vec<SubscribedTopic<'a>>,
    pub(super) topic_indexes: BTreeMap<TopicId, usize>,
    /// The members of each distinct subscription. Most groups have only one.
    pub(super) audiences: Vec<Vec<usize>>,
    pub(super) members: Vec<Candidate<'a>>,
    audience_indexes: BTreeMap<&'a Subscription, usize>,
}

#[derive(Debug)]
pub(super) struct SubscribedTopic<'a> {
    pub(super) topic: Topic<'a>,
    /// In ascending order.
    pub(super) audiences: Vec<usize>,
}

#[derive(Debug)]
pub(super) struct Candidate<'a> {
    pub(super) audience: usize,
    /// The member's previous target.
    pub(super) previous: &'a PartitionSet,
}

impl<'a> Problem<'a> {
    /// The order of the members decides their ranges.
    pub(super) fn add_member(
        &mut self,
        subscription: &'a Subscription,
        previous: &'a PartitionSet,
        topics: &'a dyn Topics,
    ) {
        let audience = match self.audience_indexes.get(subscription) {
            Some(audience) => *audience,
            None => self.add_audience(subscription, topics),
        };
        self.audiences[audience].push(self.members.len());
        self.members.push(Candidate { audience, previous });
    }

    fn add_audience(&mut self, subscription: &'a Subscription, topics: &'a dyn Topics) -> usize {
        let audience = self.audiences.len();
        self.audiences.push(Vec::new());
        self.audience_indexes.insert(subscription, audience);
        for topic in subscription.resolve(topics) {
            let index = *self.topic_indexes.entry(topic.id).or_insert(self.topics.len());
            if index == self.topics.len() {
                self.topics.push(SubscribedTopic { topic, audiences: Vec::new() });
            }
            self.topics[index].audiences.push(audience);
        }
        audience
    }

    pub(super) fn partition_count(&self) -> usize {
        self.topics.iter().map(|subscribed| subscribed.topic.partition_count as usize).sum()
    }

    /// Returns the members that subscribe to a topic.
    pub(super) fn subscribers(&self, topic: usize) -> impl Iterator<Item = usize> {
        let audiences = self.topics[topic].audiences.iter();
        audiences.flat_map(|audience| &self.audiences[*audience]).copied()
    }
}

/// Divides each topic into consecutive ranges. The first members get the longer ones.
fn assign_ranges(problem: &Problem<'_>) -> Vec<PartitionSet> {
    let mut targets = vec![PartitionSet::new(); problem.members.len()];
    for (index, SubscribedTopic { topic, .. }) in problem.topics.iter().enumerate() {
        let mut subscribers: Vec<_> = problem.subscribers(index).collect();
        subscribers.sort_unstable();
        let count = topic.partition_count as usize;
        let mut numbers = 0..topic.partition_count.cast_signed();
        for (rank, member) in subscribers.iter().take(count).enumerate() {
            let len = count / subscribers.len() + usize::from(rank < count % subscribers.len());
            for number in numbers.by_ref().take(len) {
                targets[*member].insert(TopicPartition { topic: topic.id, number });
            }
        }
    }
    targets
}
