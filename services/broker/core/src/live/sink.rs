//! The receivers of live messages: a [`Sink`] for a subscription, and a [`Link`] for another broker.

use futures_util::future::BoxFuture;

use super::Message;

/// The number of pending bytes above which a sink reports [`Delivery::Congested`].
pub const HIGH_WATER_BYTES: usize = 1 << 20;

/// The result of offering a message to a sink or a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    Queued,
    /// The message is queued, and the publisher should pause until the buffer has drained.
    Congested,
    /// The receiver is closed or full. A queue group tries another member.
    Dropped,
}

/// The bounded buffer of one subscription. Its methods run on the publishers' threads and must not block.
///
/// A sink that exceeds `live.max_pending_bytes` must end its subscription, so that a subscriber never
/// misses a message without noticing it.
pub trait Sink: Send + Sync {
    /// Copies a message into the buffer, without waking the subscriber.
    fn deliver(&self, message: &Message<'_>) -> Delivery;

    /// Wakes the subscriber. A publisher calls it after each batch in which it has called `deliver`.
    fn wake(&self);

    /// Resolves once the buffer is below its high-water mark or closed.
    fn drained(&self) -> BoxFuture<'_, ()>;

    /// Reports that the subscription has reached its [limit](super::Subscription::limit) and has ended.
    fn finished(&self) {}
}

/// The subscriptions of one broker that have the same pattern and queue group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Interest<'a> {
    pub(crate) pattern: &'a str,
    pub(crate) group: Option<&'a str>,
    /// The number of subscriptions. 0 removes the interest.
    pub(crate) members: u32,
    /// Identifies the token that owns the inbox of the pattern. 0 for any other pattern.
    pub(crate) owner: u64,
}

/// The ordered stream to another broker. The methods that [`Sink`] also has mean the same.
pub(crate) trait Link: Send + Sync {
    /// Queues a message for the broker's plain subscriptions and for one member of each of `groups`.
    fn forward(&self, message: &Message<'_>, groups: &[&str]) -> Delivery;

    /// Queues a change of interest. The hub is locked, so this method must not call it.
    fn interest(&self, interest: &Interest<'_>);

    /// Asks the broker whether `token` has received `subject` as a reply subject. A failure counts as no.
    fn has_reply_grant(&self, token: &str, subject: &[u8]) -> BoxFuture<'static, bool>;

    fn wake(&self);

    fn drained(&self) -> BoxFuture<'_, ()>;
}
