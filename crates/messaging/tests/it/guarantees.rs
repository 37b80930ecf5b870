//! Rules that the models beside this do not see, each by itself.

use messaging::config::{QueueConfig, SubscriptionConfig};
use messaging::dispatch::Release;
use messaging::ids::{Epoch, MessageId};
use messaging::queue::{Outgoing, QueueCommand, Why};
use messaging::subscription::{Position, SettleReply};

use crate::host::QueueHost;
use crate::partition_model::{PartitionHost, SUBSCRIPTION};

const FAILED: Release = Release::Failed { delay_ms: Some(0), reason: None };

#[test]
pub(crate) fn only_what_comes_again_counts_as_redelivered() {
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

/// Judged by its leader in time, and on its way to the log when the message went out again.
#[test]
pub(crate) fn an_ack_is_late_once_a_later_delivery_is_reported() {
    let mut host = QueueHost::new();
    host.send(&[1], &Outgoing::default());
    let first = host.receive(1).remove(0).taken;
    host.queue.release(MessageId(first.id), FAILED);
    let second = host.receive(1).remove(0).taken;
    host.tend();
    assert_eq!(host.settle(first.id, first.delivery, Why::Acked), SettleReply::Late);
    assert_eq!(host.settle(second.id, second.delivery, Why::Acked), SettleReply::Settled);
}

/// Else a later delivery would have the number of an earlier one, and an old ack would settle it.
#[test]
pub(crate) fn a_report_that_says_less_takes_no_delivery_back() {
    let mut host = QueueHost::new();
    host.send(&[1], &Outgoing::default());
    let first = host.receive(1).remove(0).taken;
    host.queue.release(MessageId(first.id), FAILED);
    host.receive(1);
    let mut progress = host.queue.take_progress(1);
    host.propose(&QueueCommand::Delivered { progress: progress.clone() });
    progress[0].1.attempts = 1;
    host.propose(&QueueCommand::Delivered { progress });
    host.restart();
    host.now += 10_000_000;
    host.queue.advance(host.now);
    host.now += 10_000_000;
    assert_eq!(host.receive(1).remove(0).taken.delivery, 3);
}

/// A leader may be behind the one before it.
#[test]
pub(crate) fn older_settings_do_not_come_back() {
    let mut host = QueueHost::new();
    for (version, max_messages) in [(3, 7), (2, 9)] {
        let config = QueueConfig { max_messages, ..QueueConfig::default() };
        host.propose(&QueueCommand::Configure { version, config });
    }
    assert_eq!((host.queue.version(), host.queue.config().max_messages), (3, 7));
}

#[test]
pub(crate) fn the_next_leader_delivers_nothing_that_is_settled_above_the_floor() {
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
