//! A local subscription: its entry in the index, and the handle that ends it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::batch::Flow;
use super::reply_grants::ReplyGrants;
use super::{Client, Delivery, Hub, Message, Sink};

/// The state of a subscription, which the index and the publishers' routes share.
pub(super) struct Subscriber {
    pub(super) id: u64,
    pub(super) client: u64,
    pub(super) pattern: Box<str>,
    pub(super) group: Option<Box<str>>,
    pub(super) sink: Arc<dyn Sink>,
    pub(super) flow: Flow,
    reply_grants: Option<Arc<ReplyGrants>>,
    /// The number of messages that were offered, including those beyond the limit.
    offered: AtomicU64,
    limit: AtomicU64,
}

impl Subscriber {
    pub(super) fn new(
        client: &Client,
        pattern: &str,
        group: Option<&str>,
        sink: Arc<dyn Sink>,
    ) -> Self {
        Self {
            id: client.hub.next_id(),
            client: client.id,
            pattern: pattern.into(),
            group: group.map(Box::from),
            sink,
            flow: Flow::default(),
            reply_grants: client.permissions.reply_grants(pattern).cloned(),
            offered: AtomicU64::new(0),
            limit: AtomicU64::new(u64::MAX),
        }
    }

    /// Passes a message to the sink. Returns `None` if the subscription has ended.
    #[inline]
    pub(super) fn offer(&self, hub: &Hub, message: &Message<'_>) -> Option<Delivery> {
        // Sequential consistency: either this call sees a new limit, or `limit` sees this message.
        let number = self.offered.fetch_add(1, Ordering::SeqCst) + 1;
        let limit = self.limit.load(Ordering::SeqCst);
        if number > limit {
            return None;
        }
        // The grant must exist before the subscriber can see the request.
        if !message.reply.is_empty()
            && let Some(grants) = &self.reply_grants
        {
            grants.insert(message.reply);
        }
        let delivery = self.sink.deliver(message);
        if number == limit {
            self.finish(hub);
        }
        Some(delivery)
    }

    #[cold]
    fn finish(&self, hub: &Hub) {
        if hub.update(|table| table.unsubscribe(self)) {
            self.sink.finished();
        }
    }

    fn is_finished(&self) -> bool {
        self.offered.load(Ordering::SeqCst) >= self.limit.load(Ordering::SeqCst)
    }
}

/// A subscription, which ends when this handle is dropped.
#[must_use = "dropping the handle unsubscribes"]
pub struct Subscription {
    hub: Arc<Hub>,
    subscriber: Arc<Subscriber>,
}

impl Subscription {
    pub(super) const fn new(hub: Arc<Hub>, subscriber: Arc<Subscriber>) -> Self {
        Self { hub, subscriber }
    }

    /// Ends the subscription after `max` messages, counted from its start. If it has received that
    /// many, it ends now, and this call runs [`Sink::finished`].
    pub fn limit(&self, max: u64) {
        if self.is_finished() {
            return;
        }
        self.subscriber.limit.store(max, Ordering::SeqCst);
        if self.is_finished() {
            self.subscriber.finish(&self.hub);
        }
    }

    /// Returns true if the subscription has reached its limit.
    pub fn is_finished(&self) -> bool {
        self.subscriber.is_finished()
    }

    /// Ends the interest. Until the handle is dropped, a member of a queue group still takes the
    /// messages that other brokers have already sent to it, if no other local member can.
    pub fn withdraw(&self) {
        self.hub.update(|table| table.withdraw(&self.subscriber));
        self.hub.wait_for_group_publishes();
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        // A publisher may have found the subscription just before its removal.
        self.subscriber.limit.store(0, Ordering::SeqCst);
        self.hub.update(|table| table.unsubscribe(&self.subscriber));
    }
}
