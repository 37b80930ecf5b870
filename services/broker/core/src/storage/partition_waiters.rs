//! Change notifications of a partition, so that the acks and deliveries of one subscription wake neither
//! the long polls of other subscriptions nor the readers of the topic.

use std::collections::BTreeMap;

use consensus::Index;
use messaging::ids::SubscriptionId;
use tokio::sync::watch;

/// The long polls that share a notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Audience {
    /// Page reads, SSE streams and Kafka fetches.
    Readers,
    /// The pulls and the webhook of one subscription.
    Subscription(SubscriptionId),
}

/// One watch channel per audience that waits.
#[derive(Debug, Default)]
pub(crate) struct PartitionWaiters {
    channels: BTreeMap<Audience, watch::Sender<()>>,
    /// The last applied command, or `None` if there was none since the last snapshot was restored.
    last_applied: Option<Index>,
}

impl PartitionWaiters {
    /// Subscribes to the changes that concern `audience`.
    pub(crate) fn subscribe(&mut self, audience: Audience) -> watch::Receiver<()> {
        self.channels.entry(audience).or_default().subscribe()
    }

    pub(crate) fn last_applied(&self) -> Option<Index> {
        self.last_applied
    }

    /// Reports an applied command. `only` is set if it changed nothing but that subscription.
    pub(crate) fn notify_applied(&mut self, index: Index, only: Option<SubscriptionId>) {
        self.last_applied = Some(index);
        match only {
            Some(id) => self.notify_subscription(id),
            None => self.notify_all(),
        }
    }

    pub(crate) fn notify_restored(&mut self) {
        self.last_applied = None;
        self.notify_all();
    }

    pub(crate) fn notify_subscription(&self, id: SubscriptionId) {
        if let Some(channel) = self.channels.get(&Audience::Subscription(id)) {
            channel.send_replace(());
        }
    }

    /// Also removes the channels without a receiver.
    fn notify_all(&mut self) {
        self.channels.retain(|_, channel| channel.send(()).is_ok());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ack_wakes_only_its_subscription_and_publish_wakes_all() {
        let mut waiters = PartitionWaiters::default();
        let subscription = |id| Audience::Subscription(SubscriptionId(id));
        let audiences = [Audience::Readers, subscription(1), subscription(2)];
        let receivers = audiences.map(|audience| waiters.subscribe(audience));
        let woken = || receivers.each_ref().map(|receiver| receiver.has_changed().unwrap());
        waiters.notify_applied(Index(1), Some(SubscriptionId(2)));
        assert_eq!(woken(), [false, false, true]);
        waiters.notify_applied(Index(2), None);
        assert_eq!(woken(), [true; 3]);
    }
}
