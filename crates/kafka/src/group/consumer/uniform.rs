//! The `uniform` assignor: an optimal semi-matching that starts from the previous assignment.
//!
//! 1. Each member keeps the partitions that it still subscribes to.
//! 2. Each other partition goes to the subscriber that has the fewest.
//! 3. While a member can pass a partition along a chain of subscribers to one that has at least two
//!    fewer, it does. Without such a cost-reducing path, no assignment is more even (Harvey, Ladner,
//!    Lovász and Tamir, "Semi-matchings for bipartite graphs and load balancing", 2003).
//!
//! If all members have the same subscription, every chain has one link, and no more partitions move than
//! the balance requires.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::assignors::Problem;
use super::types::{PartitionSet, TopicPartition};

/// A partition, with the index of its topic. The order interleaves the topics, so that a member that
/// gives away its last partitions gives some of each topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Slot {
    number: i32,
    topic: usize,
}

/// One link of a chain: `donor` passes on the partition at `position` of its list.
#[derive(Clone, Copy, Debug)]
struct Transfer {
    donor: usize,
    position: usize,
}

struct Balancer<'a> {
    problem: &'a Problem<'a>,
    /// The partitions of each member. Those that it has gained come last, and are passed on first.
    slots: Vec<Vec<Slot>>,
    /// The load and the index of each member whose load is not final, by audience.
    unsettled: Vec<BTreeSet<(usize, usize)>>,
}

pub(super) fn assign(problem: &Problem<'_>) -> Vec<PartitionSet> {
    let mut balancer = Balancer {
        problem,
        slots: vec![Vec::new(); problem.members.len()],
        unsettled: vec![BTreeSet::new(); problem.audiences.len()],
    };
    let kept = balancer.keep_previous();
    balancer.place_others(&kept);
    while let Some(busiest) = balancer.busiest() {
        balancer.relieve(busiest);
    }

    let mut targets = Vec::new();
    for slots in balancer.slots {
        let mut target = PartitionSet::new();
        for Slot { number, topic } in slots {
            target.insert(TopicPartition { topic: problem.topics[topic].topic.id, number });
        }
        targets.push(target);
    }
    targets
}

impl Balancer<'_> {
    /// Returns the partitions that stay with their members for now.
    fn keep_previous(&mut self) -> BTreeSet<Slot> {
        let problem = self.problem;
        let mut kept = BTreeSet::new();
        for (member, candidate) in problem.members.iter().enumerate() {
            for partition in candidate.previous {
                let Some(&topic) = problem.topic_indexes.get(&partition.topic) else { continue };
                let subscribed = &problem.topics[topic];
                let count = subscribed.topic.partition_count.cast_signed();
                let is_eligible = (0..count).contains(&partition.number)
                    && subscribed.audiences.binary_search(&candidate.audience).is_ok();
                let slot = Slot { number: partition.number, topic };
                if is_eligible && kept.insert(slot) {
                    self.slots[member].push(slot);
                }
            }
            self.slots[member].sort_unstable();
            self.unsettled[candidate.audience].insert((self.slots[member].len(), member));
        }
        kept
    }

    /// Starts with the topics that have the fewest subscribers, which leaves less to correct.
    fn place_others(&mut self, kept: &BTreeSet<Slot>) {
        let problem = self.problem;
        let mut order = BTreeSet::new();
        for (topic, subscribed) in problem.topics.iter().enumerate() {
            let sizes = subscribed.audiences.iter().map(|index| problem.audiences[*index].len());
            order.insert((sizes.sum::<usize>(), topic));
        }
        for (_, topic) in order {
            for number in 0..problem.topics[topic].topic.partition_count.cast_signed() {
                let slot = Slot { number, topic };
                if !kept.contains(&slot)
                    && let Some((_, member)) = self.least_loaded(topic)
                {
                    self.change(member, |slots| slots.push(slot));
                }
            }
        }
    }

    /// Returns the load and the index of the unsettled subscriber that has the fewest partitions.
    fn least_loaded(&self, topic: usize) -> Option<(usize, usize)> {
        let audiences = self.problem.topics[topic].audiences.iter();
        audiences.filter_map(|audience| self.unsettled[*audience].first()).min().copied()
    }

    fn busiest(&self) -> Option<usize> {
        let (_, member) = self.unsettled.iter().filter_map(BTreeSet::last).max()?;
        Some(*member)
    }

    fn change<T>(&mut self, member: usize, change: impl FnOnce(&mut Vec<Slot>) -> T) -> T {
        self.settle(member);
        let result = change(&mut self.slots[member]);
        let audience = self.problem.members[member].audience;
        self.unsettled[audience].insert((self.slots[member].len(), member));
        result
    }

    fn settle(&mut self, member: usize) {
        let audience = self.problem.members[member].audience;
        self.unsettled[audience].remove(&(self.slots[member].len(), member));
    }

    /// Searches breadth-first for a chain that takes one partition from `busiest`.
    ///
    /// If there is none, the members that the search has reached are settled. They can pass partitions
    /// only to each other, and have at most one fewer than any unsettled member.
    fn relieve(&mut self, busiest: usize) {
        let problem = self.problem;
        let load = self.slots[busiest].len();
        let mut is_topic_reached = vec![false; problem.topics.len()];
        let mut is_audience_reached = vec![false; problem.audiences.len()];
        let mut reached_by = BTreeMap::from([(busiest, None)]);
        let mut donors = VecDeque::from([busiest]);
        while let Some(donor) = donors.pop_front() {
            let mut reached_topics = Vec::new();
            for position in (0..self.slots[donor].len()).rev() {
                let topic = self.slots[donor][position].topic;
                if std::mem::replace(&mut is_topic_reached[topic], true) {
                    continue;
                }
                let transfer = Transfer { donor, position };
                if let Some((lowest_load, recipient)) = self.least_loaded(topic)
                    && lowest_load + 2 <= load
                {
                    return self.pass_along(transfer, recipient, &reached_by);
                }
                reached_topics.push((topic, transfer));
            }
            for (topic, transfer) in reached_topics {
                for audience in &problem.topics[topic].audiences {
                    if std::mem::replace(&mut is_audience_reached[*audience], true) {
                        continue;
                    }
                    for (_, member) in &self.unsettled[*audience] {
                        reached_by.entry(*member).or_insert_with(|| {
                            donors.push_back(*member);
                            Some(transfer)
                        });
                    }
                }
            }
        }
        for member in reached_by.into_keys() {
            self.settle(member);
        }
    }

    /// Executes a chain from its last link backwards, so that each position is still valid.
    fn pass_along(
        &mut self,
        last: Transfer,
        mut recipient: usize,
        reached_by: &BTreeMap<usize, Option<Transfer>>,
    ) {
        let mut link = Some(last);
        while let Some(Transfer { donor, position }) = link {
            let slot = self.change(donor, |slots| slots.remove(position));
            self.change(recipient, |slots| slots.push(slot));
            recipient = donor;
            link = reached_by[&donor];
        }
    }
}
