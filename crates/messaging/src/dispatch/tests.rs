//! Unit tests of the dispatcher.

use super::*;
use crate::config::Backoff;

const EPOCH: Epoch = Epoch(7);

fn policy(max_deliveries: Option<u32>, initial_ms: u64) -> Policy {
    Policy {
        max_deliveries,
        backoff: Backoff::Doubling { initial_ms, max_ms: 10_000 },
        ..Policy::default()
    }
}

fn held(attempts: u32, epoch: Epoch) -> Progress {
    let failed = 0;
    let until = 100;
    let held = true;
    let first_ms = 0;
    let since_ms = 0;
    let reason = None;
    let group = None;
    Progress { attempts, failed, epoch, until, held, first_ms, since_ms, reason, group }
}

fn take(dispatcher: &mut Dispatcher, max: usize, until: Millis) -> Vec<u64> {
    dispatcher.take(max, PerGroup::Many, until, EPOCH).into_iter().map(|taken| taken.id).collect()
}

#[test]
fn delivery_is_by_priority_then_fifo() {
    let mut dispatcher = Dispatcher::default();
    for (id, priority) in [(1, 0), (2, 9), (3, 5), (4, 9)] {
        dispatcher.add(id, Spec { priority, ..Spec::default() });
    }
    assert_eq!(take(&mut dispatcher, 10, 100), [2, 4, 3, 1]);
}

#[test]
fn resumed_delivery_is_in_flight_again_and_fails_only_once() {
    let mut dispatcher = grouped(&[None, Some(1)]);
    let policy = policy(Some(2), 0);
    assert_eq!(take(&mut dispatcher, 2, 100), [1, 2]);
    assert!(!dispatcher.resume(1, 1, EPOCH, 200), "the lease has not ended");
    dispatcher.advance(100, &policy, EPOCH);
    assert!(!dispatcher.resume(2, 1, EPOCH, 200), "the message belongs to a group");
    assert!(dispatcher.resume(1, 1, EPOCH, 200));
    assert_eq!(dispatcher.verdict(1, 1, EPOCH), Verdict::Held);
    assert_eq!(take(&mut dispatcher, 2, 900), [2]);
    dispatcher.advance(200, &policy, EPOCH);
    assert_eq!(take(&mut dispatcher, 2, 300), [1]);
    assert!(!dispatcher.resume(1, 1, EPOCH, 400), "the message was redelivered");
}

/// Creates messages with ids from 1 in these groups.
fn grouped(groups: &[Option<u64>]) -> Dispatcher {
    let mut dispatcher = Dispatcher::default();
    for (id, group) in (1..).zip(groups) {
        dispatcher.add(id, Spec { group: *group, ..Spec::default() });
    }
    dispatcher
}

proptest::proptest! {
    #[test]
    fn upcoming_matches_delivery_order(
        messages in proptest::collection::vec((0_u8..3, 0_u64..4, 0_u64..3), 1..40),
        held in 0_usize..5,
    ) {
        let mut dispatcher = Dispatcher::default();
        for (id, (priority, group, due)) in (1..).zip(messages) {
            let group = (group > 0).then_some(group);
            dispatcher.add(id, Spec { priority, group, due, expires: 0 });
        }
        dispatcher.advance(1, &policy(None, 0), EPOCH);
        take(&mut dispatcher, held, 100);
        let upcoming: Vec<_> = dispatcher.upcoming().collect();
        proptest::prop_assert_eq!(upcoming, take(&mut dispatcher, 40, 100));
    }
}

#[test]
fn group_is_batched_and_blocks_only_itself() {
    let mut dispatcher = grouped(&[Some(1), Some(2), Some(1), None, Some(1)]);
    assert_eq!(take(&mut dispatcher, 2, 100), [1, 3], "a batch finishes one group first");
    assert_eq!(take(&mut dispatcher, 10, 100), [2, 4]);
    dispatcher.forget(3);
    assert_eq!(take(&mut dispatcher, 10, 100), [0; 0], "the first is still held");
    dispatcher.forget(1);
    assert_eq!(take(&mut dispatcher, 10, 100), [5]);
}

#[test]
fn per_group_one_delivers_one_message_per_group() {
    let mut dispatcher = grouped(&[Some(1), Some(1), Some(2), None, None]);
    let taken = dispatcher.take(10, PerGroup::One, 100, EPOCH);
    let ids: Vec<_> = taken.into_iter().map(|taken| taken.id).collect();
    assert_eq!(ids, [1, 3, 4, 5]);
}

#[test]
fn group_successor_does_not_overtake_higher_priority() {
    let mut dispatcher = Dispatcher::default();
    for (id, priority, group) in [(1, 5, Some(1)), (2, 1, Some(1)), (3, 3, None), (4, 1, None)] {
        dispatcher.add(id, Spec { priority, group, ..Spec::default() });
    }
    assert_eq!(take(&mut dispatcher, 9, 100), [1, 3, 2, 4]);
}

/// Matches recorded SQS behavior: of three messages in one batch, one has its lease extended.
#[test]
fn batch_is_redelivered_up_to_first_leased_message() {
    for (extended, again) in [(1, &[][..]), (2, &[1]), (3, &[1, 2])] {
        let mut dispatcher = grouped(&[Some(1); 4]);
        assert_eq!(take(&mut dispatcher, 3, 100), [1, 2, 3]);
        dispatcher.extend(extended, 400);
        dispatcher.advance(100, &policy(None, 0), EPOCH);
        assert_eq!(take(&mut dispatcher, 10, 200), again, "{extended} is extended");
    }
}

#[test]
fn released_message_is_not_overtaken_within_group() {
    let policy = policy(None, 0);
    let failed = |delay_ms| Release::Failed { delay_ms: Some(delay_ms), reason: None };
    let mut dispatcher = grouped(&[Some(1); 5]);
    assert_eq!(take(&mut dispatcher, 4, 1_000), [1, 2, 3, 4]);
    dispatcher.forget(2);
    dispatcher.release(3, failed(50), &policy);
    dispatcher.release(4, failed(0), &policy);
    assert_eq!(take(&mut dispatcher, 9, 1_000), [0; 0]);
    dispatcher.release(1, failed(20), &policy);
    dispatcher.advance(19, &policy, EPOCH);
    assert_eq!(take(&mut dispatcher, 9, 1_000), [0; 0]);
    dispatcher.advance(20, &policy, EPOCH);
    assert_eq!(take(&mut dispatcher, 9, 1_000), [1], "the one behind it waits until 50");
    dispatcher.forget(1);
    assert_eq!(take(&mut dispatcher, 9, 1_000), [0; 0]);
    assert_eq!(dispatcher.next_due(), Some(50));
    dispatcher.advance(50, &policy, EPOCH);
    assert_eq!(take(&mut dispatcher, 9, 1_000), [3, 4, 5]);
}

#[test]
fn blocked_message_keeps_delay_after_failover() {
    let mut dispatcher = grouped(&[Some(1); 2]);
    take(&mut dispatcher, 2, 1_000);
    let later = Release::Free { delay_ms: 70 };
    dispatcher.release(2, later, &policy(None, 0));
    let mut next = Dispatcher::default();
    for (id, progress) in dispatcher.take_progress(9, EPOCH) {
        next.restore(id, Spec { group: Some(1), ..Spec::default() }, &progress);
    }
    next.forget(1);
    next.advance(69, &policy(None, 0), Epoch(8));
    assert_eq!(take(&mut next, 9, 1_000), [0; 0]);
    next.advance(70, &policy(None, 0), Epoch(8));
    assert_eq!(take(&mut next, 9, 1_000), [2]);
}

#[test]
fn timed_out_message_backs_off_until_max_deliveries() {
    let policy = policy(Some(2), 50);
    let mut dispatcher = Dispatcher::default();
    dispatcher.add(1, Spec::default());
    assert_eq!(take(&mut dispatcher, 1, 100), [1]);
    dispatcher.advance(100, &policy, EPOCH);
    assert_eq!(take(&mut dispatcher, 1, 300), [0; 0], "backs off");
    dispatcher.advance(150, &policy, EPOCH);
    assert_eq!(take(&mut dispatcher, 1, 300), [1]);
    dispatcher.advance(300, &policy, EPOCH);
    let reason = Reason::MaxDeliveries;
    let failure = None;
    let doomed = PendingDeadLetter { id: 1, reason, attempts: 2, failure };
    assert_eq!(dispatcher.doomed(9), [doomed]);
    assert_eq!(dispatcher.next_due(), None);
}

#[test]
fn only_latest_unexpired_lease_is_valid() {
    let policy = policy(None, 0);
    let mut dispatcher = Dispatcher::default();
    dispatcher.add(1, Spec::default());
    take(&mut dispatcher, 1, 100);
    assert_eq!(dispatcher.verdict(1, 1, EPOCH), Verdict::Held);
    assert_eq!(dispatcher.verdict(1, 1, Epoch(6)), Verdict::Late, "from a previous epoch");
    assert_eq!(dispatcher.verdict(2, 1, EPOCH), Verdict::Unknown);
    dispatcher.advance(100, &policy, EPOCH);
    assert_eq!(dispatcher.verdict(1, 1, EPOCH), Verdict::Late, "the lease timed out");
    take(&mut dispatcher, 1, 200);
    assert_eq!(dispatcher.verdict(1, 1, EPOCH), Verdict::Late, "delivered again");
    assert_eq!(dispatcher.verdict(1, 2, EPOCH), Verdict::Held);
}

#[test]
fn expired_message_is_not_delivered_but_lease_stays_valid() {
    let policy = policy(None, 0);
    let mut dispatcher = Dispatcher::default();
    dispatcher.add(1, Spec { expires: 100, ..Spec::default() });
    dispatcher.add(2, Spec { expires: 100, ..Spec::default() });
    assert_eq!(take(&mut dispatcher, 1, 150), [1]);
    dispatcher.advance(120, &policy, EPOCH);
    assert_eq!(take(&mut dispatcher, 9, 150), [0; 0]);
    assert_eq!(dispatcher.verdict(1, 1, EPOCH), Verdict::Held);
    dispatcher.advance(150, &policy, EPOCH);
    let ids: Vec<_> = dispatcher.doomed(9).iter().map(|doomed| doomed.id).collect();
    assert_eq!(ids, [1, 2]);
}

#[test]
fn promptly_settled_delivery_is_not_reported() {
    let mut dispatcher = Dispatcher::default();
    dispatcher.add(1, Spec::default());
    dispatcher.add(2, Spec::default());
    take(&mut dispatcher, 2, 100);
    dispatcher.forget(1);
    let progress = dispatcher.take_progress(9, EPOCH);
    let held = held(1, EPOCH);
    assert_eq!(progress, [(2, held)]);
    assert!(!dispatcher.has_progress());
}

#[test]
fn restart_keeps_reported_leases() {
    let mut dispatcher = Dispatcher::default();
    let held = held(3, Epoch(6));
    dispatcher.restore(1, Spec::default(), &held);
    dispatcher.restore(2, Spec::default(), &Progress { held: false, ..held.clone() });
    dispatcher.advance(99, &policy(None, 0), EPOCH);
    assert_eq!(take(&mut dispatcher, 9, 500), [0; 0]);
    assert_eq!(dispatcher.verdict(1, 3, Epoch(6)), Verdict::Held, "the old holder may still ack");
    dispatcher.advance(100, &policy(None, 0), EPOCH);
    let deliveries: Vec<_> =
        dispatcher.take(9, PerGroup::Many, 500, EPOCH).iter().map(|taken| taken.delivery).collect();
    assert_eq!(deliveries, [4, 4]);
}

#[test]
fn rolled_back_delivery_is_not_counted() {
    let mut dispatcher = Dispatcher::default();
    dispatcher.add(1, Spec::default());
    let taken = dispatcher.take(1, PerGroup::Many, 100, EPOCH);
    dispatcher.untake(&taken);
    assert_eq!(dispatcher.attempts(1), 0);
    assert_eq!(dispatcher.take(1, PerGroup::Many, 100, EPOCH)[0].delivery, 1);
}

#[test]
fn rolled_back_delivery_keeps_reported_number() {
    let mut dispatcher = Dispatcher::default();
    dispatcher.add(1, Spec { expires: 50, ..Spec::default() });
    let taken = dispatcher.take(1, PerGroup::Many, 100, EPOCH);
    let (_, reported) = dispatcher.take_progress(1, EPOCH).remove(0);
    dispatcher.untake(&taken);
    assert_eq!(dispatcher.attempts(1), reported.attempts);
    dispatcher.advance(50, &policy(None, 0), EPOCH);
    let doomed = dispatcher.doomed(1).remove(0);
    assert_eq!(
        doomed.attempts, reported.attempts,
        "a lower count would always be rejected as late"
    );
}

#[test]
fn message_expired_in_flight_is_dead_lettered_on_rollback() {
    let mut dispatcher = Dispatcher::default();
    for id in [1, 2] {
        dispatcher.add(id, Spec { expires: 50, ..Spec::default() });
    }
    let taken = dispatcher.take(1, PerGroup::Many, 100, EPOCH);
    assert!(dispatcher.reserve(2, 100));
    dispatcher.advance(60, &policy(None, 0), EPOCH);
    dispatcher.untake(&taken);
    dispatcher.unreserve(2);
    let reasons: Vec<_> = dispatcher.doomed(9).iter().map(|doomed| doomed.reason).collect();
    assert_eq!(reasons, [Reason::Expired; 2]);
}

#[test]
fn rollback_of_earlier_delivery_keeps_reservation() {
    let mut dispatcher = Dispatcher::default();
    dispatcher.add(1, Spec::default());
    let taken = dispatcher.take(1, PerGroup::Many, 100, EPOCH);
    dispatcher.advance(100, &policy(None, 0), EPOCH);
    assert!(dispatcher.reserve(1, 500));
    dispatcher.untake(&taken);
    assert_eq!(take(&mut dispatcher, 1, 500), [0; 0]);
}

#[test]
fn free_release_does_not_count_toward_max_deliveries() {
    let policy = policy(Some(2), 0);
    let mut dispatcher = Dispatcher::default();
    dispatcher.add(1, Spec::default());
    for delivery in 1..10 {
        dispatcher.advance(delivery, &policy, EPOCH);
        assert_eq!(
            dispatcher.take(1, PerGroup::Many, 100, EPOCH)[0].delivery,
            u32::try_from(delivery).unwrap()
        );
        dispatcher.release(1, Release::Free { delay_ms: 1 }, &policy);
        assert_eq!(take(&mut dispatcher, 1, 100), [0; 0], "not before its delay is over");
    }
    for delivery in 10..12 {
        assert_eq!(dispatcher.doomed(1), []);
        dispatcher.advance(delivery, &policy, EPOCH);
        take(&mut dispatcher, 1, 100);
        dispatcher.release(1, Release::Failed { delay_ms: None, reason: None }, &policy);
    }
    assert_eq!(dispatcher.doomed(1)[0].reason, Reason::MaxDeliveries);
    let (_, progress) = &dispatcher.take_progress(1, EPOCH)[0];
    assert_eq!((progress.attempts, progress.failed, progress.first_ms), (11, 2, 1));
}

#[test]
fn nack_reason_persists_until_replaced_and_survives_failover() {
    let policy = policy(Some(3), 0);
    let mut dispatcher = Dispatcher::default();
    dispatcher.add(1, Spec::default());
    for reason in [Some("no such account".to_owned()), None] {
        take(&mut dispatcher, 1, 100);
        dispatcher.release(1, Release::Failed { delay_ms: None, reason }, &policy);
    }
    let (id, progress) = dispatcher.take_progress(9, EPOCH).remove(0);
    assert_eq!(progress.reason.as_deref(), Some("no such account"));

    let mut next = Dispatcher::default();
    next.restore(id, Spec::default(), &progress);
    take(&mut next, 1, 100);
    let reason = Some("é".repeat(MAX_REASON_BYTES));
    next.release(1, Release::Failed { delay_ms: None, reason }, &policy);
    let failure = next.doomed(1).remove(0).failure.unwrap();
    assert_eq!(&*failure, "é".repeat(MAX_REASON_BYTES / 2));
    next.forget(1);
    assert_eq!(next.reasons.len(), 0);
}

#[test]
fn lease_extension_is_capped() {
    let mut dispatcher = Dispatcher::default();
    dispatcher.advance(1_000, &policy(None, 0), EPOCH);
    dispatcher.add(1, Spec::default());
    take(&mut dispatcher, 1, 2_000);
    for until in [3_000, MAX_HOLD_MS, MAX_HOLD_MS * 2] {
        dispatcher.extend(1, until);
    }
    let held = ActiveLease { since: 1_000, until: 1_000 + MAX_HOLD_MS, delivery: 1 };
    assert_eq!(dispatcher.held(1), Some(held));
    let (_, progress) = dispatcher.take_progress(1, EPOCH).remove(0);
    let mut next = Dispatcher::default();
    next.restore(1, Spec::default(), &progress);
    next.extend(1, MAX_HOLD_MS * 2);
    assert_eq!(next.held(1), Some(held), "the cap survives a leader change");
}
