//! Tests of the assignors against their definitions.

use std::collections::BTreeSet;

use sim::Rng;

use super::assignors::{Assignor, Problem};
use super::subscription::Subscription;
use super::types::{PartitionSet, TopicPartition};
use crate::group::Topics;
use crate::group::fixture::TestTopics;

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

fn subscription(names: &[&str]) -> Subscription {
    let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
    Subscription { names: names.into(), ..Subscription::default() }
}

/// The members are as many as the subscriptions. Those without a previous target are new.
fn assign(
    assignor: Assignor,
    topics: &TestTopics,
    subscriptions: &[Subscription],
    previous: &[PartitionSet],
) -> Vec<PartitionSet> {
    let none = PartitionSet::new();
    let mut problem = Problem::default();
    for (member, subscription) in subscriptions.iter().enumerate() {
        problem.add_member(subscription, previous.get(member).unwrap_or(&none), topics);
    }
    assignor.assign(&problem)
}

fn eligible(subscription: &Subscription, topics: &TestTopics) -> PartitionSet {
    let mut partitions = PartitionSet::new();
    for topic in subscription.resolve(topics) {
        for number in 0..topic.partition_count.cast_signed() {
            partitions.insert(TopicPartition { topic: topic.id, number });
        }
    }
    partitions
}

fn assert_complete_and_disjoint(targets: &[PartitionSet], eligible: &[PartitionSet]) {
    let mut assigned = PartitionSet::new();
    for (target, eligible) in targets.iter().zip(eligible) {
        assert!(target.is_subset(eligible) && target.is_disjoint(&assigned));
        assigned.extend(target);
    }
    assert_eq!(assigned, eligible.iter().flatten().copied().collect());
}

/// No chain of transfers leads from a member to one that has at least two partitions fewer.
fn assert_balanced(targets: &[PartitionSet], eligible: &[PartitionSet]) {
    for source in 0..targets.len() {
        let mut reached = BTreeSet::from([source]);
        let mut donors = vec![source];
        while let Some(donor) = donors.pop() {
            assert!(targets[donor].len() + 1 >= targets[source].len(), "{source} to {donor}");
            for (member, eligible) in eligible.iter().enumerate() {
                if !targets[donor].is_disjoint(eligible) && reached.insert(member) {
                    donors.push(member);
                }
            }
        }
    }
}

fn moved(before: &[PartitionSet], after: &[PartitionSet]) -> usize {
    before.iter().zip(after).map(|(before, after)| before.difference(after).count()).sum()
}

#[test]
fn assignment_of_differing_subscriptions_is_complete_repeatable_and_balanced() {
    for seed in 0..300 {
        let mut rng = Rng::new(seed);
        let mut topics = TestTopics::default();
        let mut subscriptions = Vec::new();
        let mut uniform = Vec::new();
        for _ in 0..8 {
            topics.put(rng.one_of(&NAMES), rng.range(1..12) as u32);
            subscriptions.push(subscription(&rng.subset(NAMES)));
            let changed = rng.index(subscriptions.len());
            subscriptions[changed] = subscription(&rng.subset(NAMES));
            let eligible: Vec<_> =
                subscriptions.iter().map(|subscription| eligible(subscription, &topics)).collect();

            for assignor in Assignor::ALL {
                let targets = assign(assignor, &topics, &subscriptions, &uniform);
                assert_complete_and_disjoint(&targets, &eligible);
                assert_eq!(assign(assignor, &topics, &subscriptions, &targets), targets);
            }
            uniform = assign(Assignor::Uniform, &topics, &subscriptions, &uniform);
            assert_balanced(&uniform, &eligible);
        }
    }
}

#[test]
fn uniform_moves_only_share_of_member_that_joins_or_leaves() {
    let mut topics = TestTopics::default();
    topics.put("a", 200);
    topics.put("b", 56);
    let subscriptions = vec![subscription(&["a", "b"]); 40];
    let mut before = assign(Assignor::Uniform, &topics, &subscriptions[..1], &[]);
    for count in (2..=40).chain((1..40).rev()) {
        let after = assign(Assignor::Uniform, &topics, &subscriptions[..count], &before);
        let has_joined = count > before.len();
        assert_eq!(moved(&before, &after), if has_joined { 256 / count } else { 0 });
        assert!(after.iter().all(|target| target.len().abs_diff(256 / count) <= 1));
        before = after;
    }
}

#[test]
fn uniform_gives_new_member_part_of_each_topic() {
    let mut topics = TestTopics::default();
    topics.put("a", 4);
    topics.put("b", 4);
    let subscriptions = vec![subscription(&["a", "b"]); 2];
    let before = assign(Assignor::Uniform, &topics, &subscriptions[..1], &[]);
    let after = assign(Assignor::Uniform, &topics, &subscriptions, &before);
    let topic = topics.by_name("a").unwrap().id;
    assert_eq!(after[1].iter().filter(|partition| partition.topic == topic).count(), 2);
}

#[test]
fn range_gives_member_same_partitions_of_equal_topics() {
    let mut topics = TestTopics::default();
    topics.put("a", 5);
    topics.put("b", 5);
    let targets = assign(Assignor::Range, &topics, &vec![subscription(&["a", "b"]); 3], &[]);
    let numbers = |target: &PartitionSet| -> Vec<i32> {
        target.iter().map(|partition| partition.number).collect()
    };
    let expected = [vec![0, 1, 0, 1], vec![2, 3, 2, 3], vec![4, 4]];
    assert_eq!(targets.iter().map(numbers).collect::<Vec<_>>(), expected);
}
