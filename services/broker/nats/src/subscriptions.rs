//! The subscriptions of one connection, by their sid.

use std::collections::HashMap;
use std::sync::Arc;

use broker_core::live;
use chassis::connections::Consumption;
use nats::Unsubscribe;

use crate::metrics::GaugeGuard;
use crate::outbox::SubscriptionSink;

/// The memory of a subscription outside the core's index, besides its sid.
const SUBSCRIPTION_BYTES: usize = 192;

/// One subscription. Dropping it ends its deliveries at once.
pub(crate) struct Subscription {
    pub(crate) handle: live::Subscription,
    pub(crate) sink: Arc<SubscriptionSink>,
    pub(crate) is_in_group: bool,
    pub(crate) _listed: Consumption,
    pub(crate) _counted: GaugeGuard,
}

impl Drop for Subscription {
    fn drop(&mut self) {
        // A publisher may still be delivering one of the last messages that the limit allows.
        if !self.handle.is_finished() {
            self.sink.close();
        }
    }
}

#[derive(Default)]
pub(crate) struct Subscriptions {
    by_sid: HashMap<Box<[u8]>, Subscription>,
    sid_bytes: usize,
    /// The members of queue groups that the client has unsubscribed. They still take the messages that
    /// other brokers have chosen them for, until those brokers know.
    withdrawn: Vec<Subscription>,
    /// The client has subscribed or unsubscribed since its last flush.
    has_changed: bool,
}

impl Subscriptions {
    pub(crate) fn len(&self) -> usize {
        self.by_sid.len()
    }

    /// Returns the memory that the subscriptions hold. The table and the sink each have the sid.
    pub(crate) fn bytes(&self) -> usize {
        self.len() * SUBSCRIPTION_BYTES + 2 * self.sid_bytes
    }

    /// Returns true if a subscription with this sid can still receive messages.
    pub(crate) fn is_active(&mut self, sid: &[u8]) -> bool {
        self.remove_if_finished(sid);
        self.by_sid.contains_key(sid)
    }

    /// Adds a subscription whose sid is not active.
    pub(crate) fn insert(&mut self, sid: &[u8], subscription: Subscription) {
        self.sid_bytes += sid.len();
        self.by_sid.insert(sid.into(), subscription);
        self.has_changed = true;
    }

    /// Ends a subscription, or limits its messages. An unknown sid is ignored.
    pub(crate) fn unsubscribe(&mut self, request: Unsubscribe<'_>) {
        let Some(subscription) = self.by_sid.get(request.sid) else { return };
        self.has_changed = true;
        if let Some(max_messages) = request.max_messages {
            subscription.handle.limit(max_messages);
            return self.remove_if_finished(request.sid);
        }
        if let Some(subscription) = self.remove(request.sid)
            && subscription.is_in_group
        {
            subscription.handle.withdraw();
            self.withdrawn.push(subscription);
        }
    }

    /// Removes a subscription that has reached its limit. The client may have reused the sid since.
    pub(crate) fn remove_if_finished(&mut self, sid: &[u8]) {
        if self.by_sid.get(sid).is_some_and(|subscription| subscription.handle.is_finished()) {
            self.remove(sid);
        }
    }

    fn remove(&mut self, sid: &[u8]) -> Option<Subscription> {
        let subscription = self.by_sid.remove(sid)?;
        self.sid_bytes -= sid.len();
        if self.by_sid.len() < self.by_sid.capacity() / 8 {
            self.by_sid.shrink_to_fit();
        }
        Some(subscription)
    }

    /// Returns the withdrawn subscriptions, which the caller drops after the barrier.
    pub(crate) fn take_withdrawn(&mut self) -> Vec<Subscription> {
        std::mem::take(&mut self.withdrawn)
    }

    /// Returns true if the client has changed its interest since the previous call.
    pub(crate) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }
}
