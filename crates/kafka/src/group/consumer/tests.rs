//! Tests of the rules of KIP-848.

use super::assignors::Assignor;
use super::types::{LEAVE_EPOCH, PAUSE_EPOCH};
use super::{ConsumerHeartbeat, PartitionSet, TopicPartition};
use crate::ErrorCode;
use crate::group::embedded::{ClassicAssignment, NamedPartitions};
use crate::group::fixture::{Fixture, REBALANCE_MS, SESSION_MS, commit, consumer_join};
use crate::group::{
    Committed, Committer, GroupReply, GroupRequest, GroupType, MemberRef, Offset, State, Topics,
};

/// A client that knows the last assignment that it has received.
#[derive(Clone, Debug)]
struct Consumer {
    id: String,
    epoch: i32,
    assignment: PartitionSet,
}

fn join_request(id: &str) -> ConsumerHeartbeat {
    ConsumerHeartbeat {
        member_id: id.to_owned(),
        rebalance_timeout_ms: Some(REBALANCE_MS as u32),
        topic_names: Some(vec!["t".to_owned()]),
        owned: Some(PartitionSet::new()),
        ..ConsumerHeartbeat::default()
    }
}

fn static_join(id: &str) -> ConsumerHeartbeat {
    ConsumerHeartbeat { instance_id: Some("pod".to_owned()), ..join_request(id) }
}

impl Consumer {
    fn request(&self) -> ConsumerHeartbeat {
        ConsumerHeartbeat { member_id: self.id.clone(), epoch: self.epoch, ..Default::default() }
    }

    fn acknowledgement(&self) -> ConsumerHeartbeat {
        ConsumerHeartbeat { owned: Some(self.assignment.clone()), ..self.request() }
    }

    fn numbers(&self) -> Vec<i32> {
        self.assignment.iter().map(|partition| partition.number).collect()
    }

    fn sender(&self) -> MemberRef {
        MemberRef { generation: self.epoch, id: self.id.clone(), instance_id: None }
    }
}

fn group_with_topic(partition_count: u32) -> Fixture {
    let mut group = Fixture::default();
    group.topics.put("t", partition_count);
    group
}

fn owned_in_t(numbers: &[i32]) -> Vec<NamedPartitions> {
    vec![NamedPartitions::default().topic("t".to_owned()).partitions(numbers.to_vec())]
}

impl Fixture {
    /// Returns the client as it is after the reply, if it had `known` as its assignment.
    fn send(
        &mut self,
        request: ConsumerHeartbeat,
        known: &PartitionSet,
    ) -> Result<Consumer, ErrorCode> {
        let reply = self.call(GroupRequest::ConsumerHeartbeat(Box::new(request)))?;
        let GroupReply::ConsumerHeartbeat(reply) = reply else { panic!("{reply:?}") };
        let assignment = reply.assignment.unwrap_or_else(|| known.clone());
        Ok(Consumer { id: reply.member_id, epoch: reply.epoch, assignment })
    }

    fn try_join(&mut self, request: ConsumerHeartbeat) -> Result<Consumer, ErrorCode> {
        self.send(request, &PartitionSet::new())
    }

    fn error_of(&mut self, request: ConsumerHeartbeat) -> ErrorCode {
        self.try_join(request).unwrap_err()
    }

    fn join_as(&mut self, id: &str) -> Consumer {
        self.try_join(join_request(id)).unwrap()
    }

    fn poll(&mut self, consumer: &mut Consumer) {
        *consumer = self.send(consumer.request(), &consumer.assignment).unwrap();
    }

    fn acknowledge(&mut self, consumer: &mut Consumer) {
        *consumer = self.send(consumer.acknowledgement(), &consumer.assignment).unwrap();
    }

    fn settle(&mut self, consumer: &mut Consumer) {
        self.poll(consumer);
        self.acknowledge(consumer);
    }

    fn group_type(&mut self) -> GroupType {
        let (group_type, _) =
            self.call(GroupRequest::Describe).unwrap().into_description().unwrap();
        group_type
    }

    /// Joins and syncs a classic consumer of `t`. If it leads, it assigns itself `own`.
    fn rejoin_classic(&mut self, id: &str, owned: &[i32], own: &[i32]) -> (MemberRef, Vec<i32>) {
        let ticket =
            self.start(GroupRequest::Join(consumer_join(id, None, &["t"], owned_in_t(owned))));
        let member = self.member(ticket);
        let assignments = vec![(member.id.clone(), ClassicAssignment::encode(owned_in_t(own)))];
        let reply = self.call(GroupRequest::Sync(member.clone(), assignments));
        let Ok(GroupReply::Assigned(bytes)) = reply else { panic!("{reply:?}") };
        let partitions = ClassicAssignment::decode(&bytes).unwrap().into_partitions();
        (member, partitions.into_iter().map(|(_, number)| number).collect())
    }
}

#[test]
fn partition_moves_only_after_its_owner_has_released_it() {
    let mut group = group_with_topic(4);
    let mut first = group.join_as("a");
    assert_eq!(first.numbers(), [0, 1, 2, 3]);
    let mut second = group.join_as("b");
    group.poll(&mut first);
    assert_eq!(first.numbers(), [0, 1]);
    assert_eq!(first.epoch, 2);

    group.fail_over();
    group.poll(&mut first);
    group.poll(&mut second);
    assert_eq!(second.numbers(), [0; 0]);
    assert_eq!(group.state(), State::Reconciling);
    group.acknowledge(&mut first);
    group.poll(&mut second);
    assert_eq!(second.numbers(), [2, 3]);
    assert_eq!(group.state(), State::Stable);
}

#[test]
fn stable_group_continues_after_failover_without_write() {
    for assignor in Assignor::ALL {
        let mut group = group_with_topic(3);
        let join = |id| ConsumerHeartbeat { assignor: Some(assignor), ..join_request(id) };
        let mut first = group.try_join(join("b")).unwrap();
        let mut second = group.try_join(join("a")).unwrap();
        group.settle(&mut first);
        group.settle(&mut second);
        group.advance(SESSION_MS - 1);
        group.compact();
        group.fail_over();
        group.advance(SESSION_MS - 1);

        let log = group.log.clone();
        group.settle(&mut first);
        group.settle(&mut second);
        assert_eq!(group.state(), State::Stable);
        assert_eq!(group.log, log);
    }
}

#[test]
fn large_group_shares_partitions_and_moves_only_those_of_leaving_members() {
    let mut group = group_with_topic(1_024);
    let mut consumers: Vec<_> =
        (0..100).map(|number| group.join_as(&format!("m{number}"))).collect();
    for staying in [100, 90] {
        for leaving in consumers.split_off(staying) {
            group.try_join(ConsumerHeartbeat { epoch: LEAVE_EPOCH, ..leaving.request() }).unwrap();
        }
        let before = consumers.clone();
        // A partition is released in the first round, and has its new owner in the second.
        for _ in 0..2 {
            for consumer in &mut consumers {
                group.settle(consumer);
            }
        }
        assert_eq!(group.state(), State::Stable);

        let mut numbers = Vec::new();
        for (old, new) in before.iter().zip(&consumers) {
            let share = 1_024 / staying;
            assert!((share..=share + 1).contains(&new.assignment.len()), "{new:?}");
            assert!(staying == 100 || old.assignment.is_subset(&new.assignment), "{new:?}");
            numbers.extend(new.numbers());
        }
        numbers.sort_unstable();
        assert!(numbers.into_iter().eq(0..1_024));
    }
}

#[test]
fn assignment_is_not_shown_before_it_is_durable() {
    let mut group = group_with_topic(1);
    group.start(GroupRequest::ConsumerHeartbeat(Box::new(join_request("a"))));
    assert_eq!(group.coordinator.take_replies(), []);
}

#[test]
fn member_that_has_missed_replies_is_not_fenced() {
    let mut group = group_with_topic(1);
    let old = group.join_as("a");
    for count in [2, 3] {
        group.topics.put("t", count);
        let complete = ConsumerHeartbeat {
            epoch: old.epoch,
            owned: Some(old.assignment.clone()),
            ..join_request("a")
        };
        assert_eq!(group.try_join(complete).unwrap().assignment.len(), count as usize);
        group.fail_over();
    }

    let foreign = PartitionSet::from([TopicPartition { topic: [9; 16], number: 0 }]);
    let fenced = [
        old.request(),
        ConsumerHeartbeat { owned: Some(foreign), ..old.request() },
        ConsumerHeartbeat { epoch: 9, ..old.acknowledgement() },
    ];
    for request in fenced {
        assert_eq!(group.error_of(request), ErrorCode::FencedMemberEpoch);
    }
    assert_eq!(group.join_as("a").numbers(), [0, 1, 2]);
}

#[test]
fn member_that_does_not_release_is_removed_at_rebalance_timeout() {
    let mut group = group_with_topic(2);
    let mut stuck = group.join_as("a");
    let mut second = group.join_as("b");
    for _ in 0..6 {
        group.poll(&mut stuck);
        group.poll(&mut second);
        assert_eq!(second.numbers(), [0; 0]);
        group.advance(REBALANCE_MS / 6);
    }
    assert_eq!(group.error_of(stuck.request()), ErrorCode::UnknownMemberId);
    group.poll(&mut second);
    assert_eq!(second.numbers(), [0, 1]);

    group.advance(SESSION_MS);
    assert_eq!(group.state(), State::Empty);
    assert!(!group.coordinator.has_timers());
}

#[test]
fn static_member_restarts_without_rebalance() {
    let mut group = group_with_topic(2);
    let mut old = group.try_join(static_join("old")).unwrap();
    let mut other = group.join_as("other");
    group.settle(&mut old);
    group.settle(&mut other);
    assert_eq!(group.error_of(static_join("new")), ErrorCode::UnreleasedInstanceId);

    let pause = ConsumerHeartbeat { epoch: PAUSE_EPOCH, ..static_join("old") };
    assert_eq!(group.try_join(pause).unwrap().epoch, PAUSE_EPOCH);
    group.fail_over();
    let new = group.try_join(static_join("new")).unwrap();
    assert_eq!(new.assignment, old.assignment);
    assert_eq!(new.epoch, old.epoch);
    assert_eq!(group.state(), State::Stable);
    let late = ConsumerHeartbeat { epoch: old.epoch, ..static_join("old") };
    assert_eq!(group.error_of(late), ErrorCode::FencedInstanceId);
}

#[test]
fn assignment_follows_topic_that_appears_grows_and_is_created_again() {
    let mut group = Fixture::default();
    let mut consumer = group.join_as("a");
    for count in [1, 2] {
        group.topics.put("t", count);
        group.settle(&mut consumer);
        assert_eq!(consumer.assignment.len(), count as usize);
    }
    group.topics.delete("t");
    group.topics.put("t", 1);
    group.fail_over();
    group.settle(&mut consumer);
    let topic = group.topics.by_name("t").unwrap().id;
    assert_eq!(consumer.assignment, [TopicPartition { topic, number: 0 }].into());
}

#[test]
fn pattern_matches_only_topics_that_token_may_read() {
    let mut group = Fixture::default();
    for name in ["eu.orders", "eu.logs", "us.orders"] {
        group.topics.put(name, 1);
    }
    let join = ConsumerHeartbeat {
        topic_names: Some(vec!["us.orders".to_owned()]),
        pattern: Some(r".*\.orders".to_owned()),
        topic_prefixes: vec!["eu.".to_owned()],
        ..join_request("a")
    };
    let consumer = group.try_join(join).unwrap();
    let topic = group.topics.by_name("eu.orders").unwrap().id;
    assert_eq!(consumer.assignment, [TopicPartition { topic, number: 0 }].into());
}

#[test]
fn older_epoch_commits_only_partitions_that_member_has_kept() {
    let mut group = group_with_topic(2);
    let old = group.join_as("a");
    let mut current = old.clone();
    group.join_as("b");
    group.settle(&mut current);
    assert_eq!(current.numbers(), [0]);

    let mut commit = |committer, sender: MemberRef, number| {
        let offset = Offset::without_leader_epoch(Committed::default());
        let offsets = vec![(("t".to_owned(), number), offset)];
        group.call(GroupRequest::CommitAs(committer, sender, offsets)).err()
    };
    assert_eq!(commit(Committer::Client, old.sender(), 0), None);
    assert_eq!(commit(Committer::Client, old.sender(), 1), Some(ErrorCode::StaleMemberEpoch));
    assert_eq!(
        commit(Committer::Client, MemberRef::default(), 0),
        Some(ErrorCode::UnknownMemberId)
    );
    let unsupported = Some(ErrorCode::UnsupportedVersion);
    assert_eq!(commit(Committer::ClassicClient, current.sender(), 0), unsupported);
    let fetch = GroupRequest::FetchOffsets(Some(old.sender()));
    assert_eq!(group.call(fetch), Err(ErrorCode::StaleMemberEpoch));
}

#[test]
fn empty_group_changes_its_type_and_keeps_its_offsets() {
    let mut group = group_with_topic(1);
    let member = group.sole_member(None);
    group.call(commit(&member, 7)).unwrap();
    assert_eq!(group.error_of(join_request("a")), ErrorCode::GroupIdNotFound);
    group.call(GroupRequest::Leave(vec![member])).unwrap();

    let consumer = group.join_as("a");
    group.try_join(ConsumerHeartbeat { epoch: LEAVE_EPOCH, ..consumer.request() }).unwrap();
    group.fail_over();
    assert_eq!(group.group_type(), GroupType::Consumer);
    group.call(commit(&MemberRef::default(), 8)).unwrap();

    group.sole_member(None);
    group.compact();
    group.fail_over();
    assert_eq!(group.group_type(), GroupType::Classic);
    assert_eq!(group.offsets(), [8]);
    assert_eq!(group.log.len(), 2);
}

#[test]
fn classic_member_shares_partitions_and_gets_its_group_back() {
    let mut group = group_with_topic(2);
    let (classic, _) = group.rejoin_classic("", &[], &[0, 1]);
    let mut consumer = group.join_as("a");
    group.fail_over();
    let heartbeat = GroupRequest::Heartbeat(classic.clone());
    assert_eq!(group.call(heartbeat), Err(ErrorCode::RebalanceInProgress));
    group.call(commit(&classic, 5)).unwrap();

    assert_eq!(group.rejoin_classic(&classic.id, &[0, 1], &[]).1, [0]);
    group.poll(&mut consumer);
    assert_eq!(consumer.numbers(), [0; 0]);
    let (classic, _) = group.rejoin_classic(&classic.id, &[0], &[]);
    group.poll(&mut consumer);
    assert_eq!(consumer.numbers(), [1]);
    assert_eq!(group.call(GroupRequest::Heartbeat(classic.clone())), Ok(GroupReply::Done));

    group.try_join(ConsumerHeartbeat { epoch: LEAVE_EPOCH, ..consumer.request() }).unwrap();
    group.fail_over();
    assert_eq!(group.state(), State::PreparingRebalance);
    group.call(commit(&classic, 6)).unwrap();
    assert_eq!(group.rejoin_classic(&classic.id, &[0], &[0, 1]).1, [0, 1]);
}

#[test]
fn group_beyond_its_limits_rejects_member_and_frees_its_memory() {
    let mut group = group_with_topic(1);
    let with_pattern = |number: usize| ConsumerHeartbeat {
        pattern: Some(format!("p{number}")),
        ..join_request(&number.to_string())
    };
    for number in 0..super::MAX_PATTERNS {
        group.try_join(with_pattern(number)).unwrap();
    }
    assert_eq!(group.error_of(with_pattern(super::MAX_PATTERNS)), ErrorCode::GroupMaxSizeReached);
    let names = (0..300).map(|number| format!("{number:30000}")).collect();
    let large = ConsumerHeartbeat { topic_names: Some(names), ..join_request("large") };
    assert_eq!(group.error_of(large), ErrorCode::GroupMaxSizeReached);
    group.topics.put("t", 1_000_000);
    assert_eq!(group.error_of(join_request("wide")), ErrorCode::GroupMaxSizeReached);

    group.advance(SESSION_MS);
    group.coordinator.expire(u64::MAX, |_, _| false);
    group.flush();
    group.compact();
    assert_eq!(group.log, []);
    assert_eq!(group.coordinator.bytes, 0);
}

/// Existing logs contain these bytes.
#[test]
fn stored_member_format_is_stable() {
    let mut group = group_with_topic(1);
    group.try_join(static_join("a")).unwrap();
    let member = b"\x01\x01\x03pod\x00\x00\x00\xb0\xea\x01\x00\x01\x01t\x00\x00\x00\x04\x00\
        \x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01\x00\x04\x00";
    let expected = [("c/g", &b"\x01\x04\x00"[..]), ("m/1/a/g", member)];
    assert_eq!(group.log, expected.map(|(key, value)| (key.to_owned(), value.to_vec())));
}
