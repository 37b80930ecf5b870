//! Direct tests of safety rules that the random simulation does not trigger.

use bytes::Bytes;
use replication::ack::Confirmed;
use replication::handshake::Plan;
use replication::members::{MemberList, MemberLog};
use replication::promotion::{Candidacy, PromiseReply, Verdict};
use replication::wire::FromPrimary;
use replication::{
    AckLevel, Effect, Epoch, Epochs, Head, Index, IoToken, MemberId, Position, Primary, Recovered,
    Replica, Ticket,
};

#[test]
pub(crate) fn replica_halts_instead_of_truncating_committed_entries() {
    let first = Head::genesis("g").extend(Epoch(1), Bytes::from_static(b"a"));
    let second = first.head().extend(Epoch(1), Bytes::from_static(b"b"));
    let mut epochs = Epochs::default();
    epochs.push(first.position);
    let head = second.head();
    let commit = Index(2);
    let is_filling = false;
    let recovered = Recovered { epoch: Epoch(1), head, commit, epochs, is_filling };
    let mut replica =
        Replica::recover("g".into(), "a".into(), recovered, Some(first.hash), Index::ZERO);
    let _ = replica.hello();
    let plan = Plan::TruncateTo(Index(1));
    replica.handle(FromPrimary::Welcome { epoch: Epoch(2), plan, at: first.head() });
    assert!(replica.halted().is_some(), "the replica halts");
    assert_eq!(replica.head(), second.head());
}

#[test]
pub(crate) fn empty_disk_does_not_count_towards_majority() {
    let last = Position { epoch: Epoch(1), index: Index(5) };
    let mut candidacy = Candidacy::new(Epoch(2), PromiseReply { last, is_filling: false }, 2);
    candidacy.promised(MemberId(0), PromiseReply::default());
    assert_eq!(candidacy.verdict(), Verdict::Open, "the third member may be ahead");
}

/// The next election may not include the replica that has the entry, and another log may win.
#[test]
pub(crate) fn write_of_older_epoch_is_not_committed_by_counting() {
    let old = Head::genesis("g").extend(Epoch(1), Bytes::from_static(b"a"));
    let mut epochs = Epochs::default();
    epochs.push(old.position);
    let head = old.head();
    let commit = Index::ZERO;
    let is_filling = false;
    let recovered = Recovered { epoch: Epoch(1), head, commit, epochs, is_filling };
    let mut primary = Primary::start(2, recovered, 0);
    primary.take_effects();
    primary.persisted(IoToken(u64::MAX));
    let session = primary.connected(MemberId(0));
    primary.wait(Ticket(1), Index(1), AckLevel::Quorum);
    let mut confirms = |last| {
        let confirmed = Confirmed { received: Index(last), durable: Index(last) };
        assert!(primary.report(MemberId(0), session, confirmed, Index::ZERO));
        let is_ack = |effect: &Effect| matches!(effect, Effect::Acked { .. });
        (primary.take_effects().iter().any(is_ack), primary.commit())
    };
    assert_eq!(confirms(1), (false, Index::ZERO));
    assert_eq!(confirms(2), (true, Index(2)));
}

/// Returns a primary whose first entry is durable.
fn open_primary(replicas: u32) -> Primary {
    let empty = Recovered {
        epoch: Epoch(0),
        head: Head::genesis("g"),
        commit: Index::ZERO,
        epochs: Epochs::default(),
        is_filling: false,
    };
    let mut primary = Primary::start(replicas, empty, 0);
    primary.take_effects();
    primary.persisted(IoToken(u64::MAX));
    primary
}

/// Connects a member that has the log up to `last`, and returns its session.
fn connect(primary: &mut Primary, member: MemberId, last: Index) -> u64 {
    let session = primary.connected(member);
    assert!(primary.report(member, session, Confirmed { received: last, durable: last }, last));
    session
}

#[test]
pub(crate) fn learner_counts_toward_no_write_or_read_until_promoted() {
    let [voter, learner] = [0, 1].map(MemberId);
    let mut primary = open_primary(1);
    primary.set_members(&[voter], &[learner]);
    primary.wait(Ticket(1), Index(1), AckLevel::Semi);
    primary.confirm_leadership(Ticket(2));
    let session = connect(&mut primary, learner, Index(1));
    primary.followed(learner, session, 1);
    assert_eq!(primary.take_effects(), []);

    primary.set_members(&[voter, learner], &[]);
    let expected = [
        Effect::Commit { through: Index(1) },
        Effect::Acked { ticket: Ticket(1), acked_by: 2 },
        Effect::Leads { ticket: Ticket(2) },
    ];
    assert_eq!(primary.take_effects(), expected);
}

#[test]
fn learner_has_caught_up_only_if_connected_and_within_one_round() {
    let learner = MemberId(0);
    let mut primary = open_primary(0);
    primary.set_members(&[], &[learner]);
    let session = connect(&mut primary, learner, Index(1));
    assert_eq!(primary.end_catch_up_round(), []);
    let last = primary.append(Bytes::new()).unwrap().index;
    assert_eq!(primary.end_catch_up_round(), [learner]);
    assert_eq!(primary.end_catch_up_round(), []);
    assert!(primary.report(learner, session, Confirmed { received: last, durable: last }, last));
    primary.disconnected(learner, session);
    assert_eq!(primary.end_catch_up_round(), []);
}

#[test]
pub(crate) fn change_waits_for_commit_of_epoch_and_of_previous_change() {
    let mut primary = open_primary(2);
    let mut lists = MemberLog::default();
    assert!(!lists.may_change(&primary));
    connect(&mut primary, MemberId(0), Index(1));
    assert!(lists.may_change(&primary));
    lists.append(Index(2), MemberList::default().into_next());
    assert!(!lists.may_change(&primary));
    lists.commit(Index(2));
    assert!(lists.may_change(&primary));
}
