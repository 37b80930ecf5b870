//! The requests and replies of the consumer protocol, as brokers exchange them with postcard.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::assignors::Assignor;
use crate::group::embedded::{CONSUMER_PROTOCOL_TYPE, ClassicAssignment, NamedPartitions};
use crate::group::topics::{TopicId, Topics};
use crate::group::types::{Description, MemberDescription, State};

/// The epoch with which a member joins.
pub(super) const JOIN_EPOCH: i32 = 0;
/// The epoch with which a member leaves.
pub(super) const LEAVE_EPOCH: i32 = -1;
/// The epoch with which a static member stops. Its partitions are reserved until its session expires.
pub(super) const PAUSE_EPOCH: i32 = -2;

/// A partition of one incarnation of a topic. Its encoding is part of the stored format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::group) struct TopicPartition {
    pub(in crate::group) topic: TopicId,
    pub(in crate::group) number: i32,
}

pub(in crate::group) type PartitionSet = BTreeSet<TopicPartition>;

/// The heartbeat of a member. An optional field is `None` if its value has not changed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ConsumerHeartbeat {
    pub(in crate::group) member_id: String,
    pub(in crate::group) epoch: i32,
    pub(in crate::group) instance_id: Option<String>,
    pub(in crate::group) rack_id: Option<String>,
    pub(in crate::group) client_id: String,
    pub(in crate::group) client_host: String,
    pub(in crate::group) rebalance_timeout_ms: Option<u32>,
    pub(in crate::group) topic_names: Option<Vec<String>>,
    /// An empty pattern ends the subscription by pattern.
    pub(in crate::group) pattern: Option<String>,
    /// The coordinator assigns only topics with one of these prefixes, or all if there is none.
    pub(in crate::group) topic_prefixes: Vec<String>,
    pub(in crate::group) assignor: Option<Assignor>,
    pub(in crate::group) owned: Option<PartitionSet>,
}

impl ConsumerHeartbeat {
    pub(in crate::group) const fn is_join(&self) -> bool {
        self.epoch == JOIN_EPOCH
    }

    /// A client sends all fields when it joins, and after an error or a lost response.
    pub(super) const fn is_complete(&self) -> bool {
        let has_subscription = self.topic_names.is_some() || self.pattern.is_some();
        self.rebalance_timeout_ms.is_some() && has_subscription && self.owned.is_some()
    }
}

/// The reply to a [`ConsumerHeartbeat`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerHeartbeatReply {
    pub(in crate::group) member_id: String,
    pub(in crate::group) epoch: i32,
    /// `None` if the member already knows its assignment.
    pub(in crate::group) assignment: Option<PartitionSet>,
    /// The epoch of the target assignment, if this is the first reply since it was computed.
    pub new_group_epoch: Option<i32>,
}

/// Some partitions of one topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::group) struct TopicAssignment {
    pub(super) id: TopicId,
    pub(super) name: String,
    pub(super) partitions: Vec<i32>,
}

/// Groups ordered partitions by their topic.
pub(super) fn by_topic<'a>(
    partitions: impl IntoIterator<Item = &'a TopicPartition>,
) -> Vec<(TopicId, Vec<i32>)> {
    let mut topics: Vec<(TopicId, Vec<i32>)> = Vec::new();
    for partition in partitions {
        match topics.last_mut() {
            Some((id, numbers)) if *id == partition.topic => numbers.push(partition.number),
            _ => topics.push((partition.topic, vec![partition.number])),
        }
    }
    topics
}

impl TopicAssignment {
    /// Adds the names of their topics to ordered partitions, and omits those of deleted topics.
    pub(super) fn all<'a>(
        partitions: impl IntoIterator<Item = &'a TopicPartition>,
        topics: &dyn Topics,
    ) -> Vec<Self> {
        let mut assignments = Vec::new();
        for (id, partitions) in by_topic(partitions) {
            if let Some(topic) = topics.by_id(id) {
                assignments.push(Self { id, name: topic.name.to_owned(), partitions });
            }
        }
        assignments
    }

    pub(super) fn encode_classic(assignments: Vec<Self>) -> bytes::Bytes {
        let topics = assignments.into_iter().map(|assignment| {
            NamedPartitions::default().topic(assignment.name).partitions(assignment.partitions)
        });
        ClassicAssignment::encode(topics.collect())
    }
}

/// The members of a group of the consumer type.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerGroupDescription {
    pub(super) state: State,
    pub(super) epoch: i32,
    pub(super) target_epoch: i32,
    pub(super) assignor: Assignor,
    pub(super) members: Vec<ConsumerDescription>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ConsumerDescription {
    pub(super) id: String,
    pub(super) instance_id: Option<String>,
    pub(super) rack_id: Option<String>,
    pub(super) epoch: i32,
    pub(super) client_id: String,
    pub(super) client_host: String,
    pub(super) topic_names: Vec<String>,
    pub(super) pattern: String,
    pub(super) assigned: Vec<TopicAssignment>,
    pub(super) target: Vec<TopicAssignment>,
    pub(super) is_classic: bool,
}

impl ConsumerGroupDescription {
    /// Returns the name of every topic that the description shows, some of them repeatedly.
    pub fn topic_names(&self) -> impl Iterator<Item = &str> {
        self.members.iter().flat_map(|member| {
            let assigned = member.assigned.iter().chain(&member.target).map(|topic| &topic.name);
            member.topic_names.iter().chain(assigned).map(String::as_str)
        })
    }

    pub(in crate::group) fn into_classic(self) -> Description {
        let protocol = if self.members.is_empty() { "" } else { self.assignor.name() };
        let members = self.members.into_iter().map(|member| MemberDescription {
            id: member.id,
            instance_id: member.instance_id,
            client_id: member.client_id,
            client_host: member.client_host,
            metadata: bytes::Bytes::new(),
            assignment: TopicAssignment::encode_classic(member.assigned),
        });
        Description {
            state: self.state,
            protocol_type: CONSUMER_PROTOCOL_TYPE.to_owned(),
            protocol: protocol.to_owned(),
            members: members.collect(),
        }
    }
}
