//! Tests of leader epochs, of the deletion of offsets, and of offsets in transactions.

use super::fixture::{Fixture, commit, consumer_join, join};
use super::*;

const FIRST: TransactionRef = TransactionRef::new(7, 3, 1);
const SECOND: TransactionRef = TransactionRef::new(7, 3, 2);
const OTHER_PRODUCER: TransactionRef = TransactionRef::new(8, 0, 1);

fn offsets(partitions: i32, offset: i64) -> Vec<(Partition, Offset)> {
    let offset = Offset::without_leader_epoch(Committed { offset, ..Committed::default() });
    (0..partitions).map(|number| (("t".into(), number), offset.clone())).collect()
}

fn producer(id: TransactionRef) -> Committer {
    Committer::Producer { id: id.producer_id, epoch: id.producer_epoch }
}

impl Fixture {
    fn open(&mut self, id: TransactionRef) -> Result<(), ErrorCode> {
        self.call(GroupRequest::OpenTransaction(id)).map(drop)
    }

    fn commit_in(&mut self, id: TransactionRef, offset: i64) -> Result<(), ErrorCode> {
        self.call(GroupRequest::CommitAs(producer(id), MemberRef::default(), offsets(1, offset)))
            .map(drop)
    }

    fn open_with_offset(&mut self, id: TransactionRef, offset: i64) {
        self.open(id).unwrap();
        self.commit_in(id, offset).unwrap();
    }

    fn end(&mut self, id: TransactionRef, marker: Marker) {
        self.call(GroupRequest::EndTransaction(id, marker)).unwrap();
    }

    fn fetched(&mut self) -> FetchedOffsets {
        let ticket = self.start(GroupRequest::FetchOffsets(None));
        self.complete_writes(0);
        let Ok(GroupReply::FetchedOffsets(fetched)) = &self.replies[&ticket] else { panic!() };
        fetched.clone()
    }

    fn is_stable(&mut self) -> bool {
        self.fetched().unstable.is_empty()
    }
}

#[test]
fn leader_epoch_survives_failover_in_record_that_older_release_reads() {
    let mut group = Fixture::default();
    let mut committed = offsets(1, 7);
    committed[0].1.leader_epoch = 5;
    let request =
        GroupRequest::CommitAs(Committer::Client, MemberRef::default(), committed.clone());
    group.call(request).unwrap();
    group.fail_over();
    assert_eq!(group.fetched().committed, committed);
    let [(_, value)] = &group.log[..] else { panic!("{:?}", group.log) };
    assert_eq!(stored::decode::<Committed>(value).unwrap().unwrap().offset, 7);
}

#[test]
fn pending_offset_is_hidden_and_unstable_until_its_marker_is_durable() {
    for (marker, expected) in [(Marker::Commit, 9), (Marker::Abort, 1)] {
        let mut group = Fixture::default();
        group.call(commit(&MemberRef::default(), 1)).unwrap();
        group.open(FIRST).unwrap();
        assert!(group.is_stable());
        group.commit_in(FIRST, 9).unwrap();
        group.fail_over();
        assert_eq!(group.offsets(), [1]);
        let open = GroupReply::Transactions(vec![("g".into(), FIRST)]);
        assert_eq!(group.call(GroupRequest::ListTransactions), Ok(open));

        group.start(GroupRequest::EndTransaction(FIRST, marker));
        assert!(!group.is_stable());
        group.flush();
        for _ in 0..2 {
            assert!(group.is_stable());
            assert_eq!(group.offsets(), [expected]);
            group.fail_over();
        }
    }
}

#[test]
fn late_requests_do_not_touch_next_transaction() {
    let mut group = Fixture::default();
    assert_eq!(group.commit_in(FIRST, 1), Err(ErrorCode::InvalidTxnState));
    group.open_with_offset(FIRST, 1);
    group.open(FIRST).unwrap();
    group.end(FIRST, Marker::Commit);
    group.fail_over();
    assert_eq!(group.commit_in(FIRST, 2), Err(ErrorCode::InvalidTxnState));
    assert_eq!(group.open(FIRST), Err(ErrorCode::InvalidTxnState));

    group.open_with_offset(SECOND, 3);
    group.end(FIRST, Marker::Commit);
    assert_eq!(group.offsets(), [1]);
    assert!(!group.is_stable());
}

#[test]
fn marker_with_raised_epoch_fences_producer_also_before_its_opening() {
    let fencing = TransactionRef { producer_epoch: FIRST.producer_epoch + 1, ..FIRST };
    for is_opened in [true, false] {
        let mut group = Fixture::default();
        if is_opened {
            group.open_with_offset(FIRST, 1);
        }
        group.end(fencing, Marker::Abort);
        assert_eq!(group.open(FIRST), Err(ErrorCode::InvalidProducerEpoch));
        assert_eq!(group.commit_in(FIRST, 2), Err(ErrorCode::InvalidProducerEpoch));
        assert_eq!(group.state(), State::Dead);

        group.coordinator.forget_transactions(1);
        group.flush();
        group.compact();
        assert_eq!(group.log, []);
        assert_eq!(group.coordinator.bytes, 0);
    }
}

#[test]
fn later_transaction_aborts_orphaned_one() {
    for opens_second in [true, false] {
        let mut group = Fixture::default();
        group.open_with_offset(FIRST, 1);
        if opens_second {
            group.open(SECOND).unwrap();
        }
        group.end(SECOND, Marker::Commit);
        assert_eq!(group.fetched(), FetchedOffsets::default());
    }
}

#[test]
fn later_commit_wins_over_pending_offset() {
    let mut group = Fixture::default();
    group.open_with_offset(FIRST, 1);
    group.call(commit(&MemberRef::default(), 2)).unwrap();
    group.fail_over();
    assert!(!group.is_stable());
    group.end(FIRST, Marker::Commit);
    assert_eq!(group.offsets(), [2]);

    group.open_with_offset(SECOND, 3);
    group.open_with_offset(OTHER_PRODUCER, 4);
    group.end(OTHER_PRODUCER, Marker::Commit);
    group.fail_over();
    group.end(SECOND, Marker::Commit);
    assert_eq!(group.offsets(), [4]);
}

#[test]
fn repeated_marker_finishes_commit_that_failover_has_interrupted() {
    let mut group = Fixture::default();
    group.open(FIRST).unwrap();
    let commit = GroupRequest::CommitAs(producer(FIRST), MemberRef::default(), offsets(600, 9));
    group.call(commit).unwrap();
    group.start(GroupRequest::EndTransaction(FIRST, Marker::Commit));
    group.complete_writes(1);
    group.fail_over();
    assert_eq!(group.fetched().unstable.len(), 100);
    group.end(FIRST, Marker::Commit);
    assert_eq!(group.offsets(), [9; 600]);
    assert!(group.is_stable());
}

#[test]
fn group_with_pending_offset_is_neither_deleted_nor_expired() {
    let mut group = Fixture::default();
    group.call(commit(&MemberRef::default(), 1)).unwrap();
    group.open_with_offset(FIRST, 2);
    assert_eq!(group.call(GroupRequest::Delete), Err(ErrorCode::NonEmptyGroup));
    group.coordinator.expire(u64::MAX, |_, _| false);
    group.coordinator.forget_transactions(u64::MAX);
    group.flush();
    assert_eq!(group.offsets(), [1]);
    group.end(FIRST, Marker::Commit);
    assert_eq!(group.offsets(), [2]);
    group.call(GroupRequest::Delete).unwrap();
}

#[test]
fn transactional_commit_is_fenced_by_generation_if_it_names_member() {
    let mut group = Fixture::default();
    let member = group.sole_member(None);
    group.open(FIRST).unwrap();
    let cases = [
        (MemberRef::default(), Ok(GroupReply::Done)),
        (member.clone(), Ok(GroupReply::Done)),
        (MemberRef { generation: 0, ..member.clone() }, Err(ErrorCode::IllegalGeneration)),
        (MemberRef { id: "zombie".into(), ..member }, Err(ErrorCode::UnknownMemberId)),
    ];
    for (sender, expected) in cases {
        let commit = GroupRequest::CommitAs(producer(FIRST), sender, offsets(1, 1));
        assert_eq!(group.call(commit), expected);
    }
}

#[test]
fn offsets_are_deleted_only_in_topics_without_subscriber() {
    let delete = || GroupRequest::DeleteOffsets(vec![("t".into(), 0)]);
    let kept = || Ok(GroupReply::DeletedOffsets(["t".into()].into()));
    let cases = [
        (GroupRequest::Join(consumer_join("", None, &["t"], Vec::new())), kept(), &[1][..]),
        (join("", None), kept(), &[1]),
        (
            GroupRequest::Join(consumer_join("", None, &["other"], Vec::new())),
            Ok(GroupReply::DeletedOffsets([].into())),
            &[],
        ),
    ];
    for (join, expected, remaining) in cases {
        let mut group = Fixture::default();
        assert_eq!(group.call(delete()), Err(ErrorCode::GroupIdNotFound));
        group.call(commit(&MemberRef::default(), 1)).unwrap();
        group.call(join).unwrap();
        assert_eq!(group.call(delete()), expected);
        group.fail_over();
        assert_eq!(group.offsets(), remaining);
    }
}

/// Existing logs contain these bytes.
#[test]
fn stored_transaction_format_is_stable() {
    let mut group = Fixture { now_ms: 9, ..Fixture::default() };
    group.open_with_offset(FIRST, 7);
    group.end(FIRST, Marker::Commit);
    let expected = [
        ("t/7/g", &b"\x01\x0e\x06\x01\x00"[..]),
        ("p/7/t/0/g", b"\x01\x00\x01\x0e\x00\x00\x09\x01"),
        ("o/t/0/g", b"\x01\x0e\x00\x00\x09"),
        ("p/7/t/0/g", b""),
        ("t/7/g", b"\x01\x0e\x06\x01\x01\x09"),
    ];
    assert_eq!(group.log, expected.map(|(key, value)| (key.to_owned(), value.to_vec())));
}
