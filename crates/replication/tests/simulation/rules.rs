//! Direct tests of safety rules that the random simulation does not trigger.

use bytes::Bytes;
use replication::ack::Confirmed;
use replication::handshake::Plan;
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
