//! Direct tests of delivery guarantees that the model tests do not cover.

use messaging::config::{QueueConfig, SubscriptionConfig};
use messaging::dispatch::Release;
use messaging::ids::{Epoch, MessageId};
use messaging::queue::{Outgoing, QueueCommand, SettleReason};
use messaging::subscription::{Position, SettleReply};

use crate::host::QueueHost;
use crate::partition_model::{PartitionHost, SUBSCRIPTION};

const FAILED: Release = Release::Failed { delay_ms: Some(0), reason: None };

#[test]
pub(crate) fn first_delivery_is_not_counted_as_redelivery() {
    let mut host = QueueHost::new();
    host.send(&[1, 2], &Outgoing::default());
    for deliveries in [1, 2] {
        for again in 1..=deliveries {
            let receipt = host.receive(1).remove(0);
            if again == deliveries {
                let id = host.ack_id(&receipt);
                assert_eq!(host.ack(&id), SettleReply::Settled);
            } else {
                host.queue.release(MessageId(receipt.taken.id), FAILED);
            }
        }
        assert_eq!(host.queue.counters().redelivered, deliveries - 1);
    }
    assert_eq!(host.queue.counters().acked, 2);
}

/// The leader validated the ack in time, but the message was redelivered before the ack was logged.
#[test]
pub(crate) fn ack_is_late_once_later_delivery_is_reported() {
    let mut host = QueueHost::new();
    host.send(&[1], &Outgoing::default());
    let first = host.receive(1).remove(0).taken;
    host.queue.release(MessageId(first.id), FAILED);
    let second = host.receive(1).remove(0).taken;
    host.maintain();
    assert_eq!(host.settle(first.id, first.delivery, SettleReason::Acked), SettleReply::Late);
    assert_eq!(host.settle(second.id, second.delivery, SettleReason::Acked), SettleReply::Settled);
}

/// Otherwise a delivery number would be reused, and a stale ack could settle the new delivery.
#[test]
pub(crate) fn stale_report_does_not_lower_delivery_count() {
    let mut host = QueueHost::new();
    host.send(&[1], &Outgoing::default());
    let first = host.receive(1).remove(0).taken;
    host.queue.release(MessageId(first.id), FAILED);
    host.receive(1);
    let mut progress = host.queue.take_progress(1);
    host.propose(&QueueCommand::Delivered { progress: progress.clone() });
    let (_, reported) = &mut progress[0];
    reported.attempts = 1;
    host.propose(&QueueCommand::Delivered { progress });
    host.restart();
    host.now += 10_000_000;
    host.queue.advance(host.now);
    host.now += 10_000_000;
    assert_eq!(host.receive(1).remove(0).taken.delivery, 3);
}

/// A new leader's catalog may be older than its predecessor's.
#[test]
pub(crate) fn older_configuration_is_ignored() {
    let mut host = QueueHost::new();
    for (version, max_messages) in [(3, 7), (2, 9)] {
        let config = QueueConfig { max_messages, ..QueueConfig::default() };
        host.propose(&QueueCommand::Configure { version, config });
    }
    assert_eq!((host.queue.version(), host.queue.config().max_messages), (3, 7));
}

#[test]
pub(crate) fn new_leader_skips_messages_settled_above_floor() {
    let mut host = PartitionHost::new();
    host.subscribe(SubscriptionConfig::default(), Position::Earliest);
    host.publish(4, None);
    host.pull(4, |_| unreachable!("nothing is filtered"));
    for offset in [1, 3] {
        assert_eq!(host.ack(offset, 1), SettleReply::Settled);
    }
    host.partition.follow();
    host.partition.lead(Epoch(2));
    let again = host.pull(9, |_| unreachable!("nothing is filtered"));
    assert_eq!(again, [(0, 1), (2, 1)]);
    assert_eq!(host.partition.lag(SUBSCRIPTION), Some(2));
}
