//! The setting `telemetry.messaging.correlation`, and this broker's recent deliveries and commits.

use std::collections::{HashMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher as _};

use chassis::config::{Correlation, MessagingSettings};
use messaging::ack::AckId;
use messaging::frame::Envelope;
use mutex::{Mutex, MutexGuard};
use telemetry::trace;

use super::Hop;

/// Maximum number of remembered deliveries. Each takes less than 1 KiB.
const MAX_DELIVERIES: usize = 8_192;
/// Maximum number of remembered offsets of consumer groups. Each takes less than 64 bytes.
const MAX_COMMITS: usize = 65_536;

/// Identifies one delivery of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct DeliveryKey(u64);

impl DeliveryKey {
    /// Returns the key of the delivery that `parts` describe.
    pub fn new(parts: impl Hash) -> Self {
        let mut hasher = DefaultHasher::new();
        parts.hash(&mut hasher);
        Self(hasher.finish())
    }

    pub(crate) fn of(id: &AckId) -> Self {
        Self::new((id.group, id.subscription, id.generation, id.message, id.delivery))
    }
}

/// Decides in which trace the spans of messages are.
#[derive(Debug)]
pub struct MessageTracer {
    settings: MessagingSettings,
    /// An ack ID has no room for a trace context. An ack that does not find its delivery here, because
    /// it is late or reaches another broker, becomes a sibling of the delivery's span.
    deliveries: Mutex<RecentDeliveries>,
}

#[derive(Debug, Default)]
struct RecentDeliveries {
    hops: HashMap<DeliveryKey, Hop>,
    /// The keys of `hops`, oldest first.
    order: VecDeque<DeliveryKey>,
    /// The last offset that each Kafka group has committed in each partition through this broker.
    commits: HashMap<DeliveryKey, i64>,
}

impl MessageTracer {
    pub(crate) fn new(settings: MessagingSettings) -> Self {
        Self { settings, deliveries: Mutex::default() }
    }

    /// Returns true if a span that now handles one message belongs in that message's trace.
    pub fn joins_messages(&self) -> bool {
        trace::may_record() && self.settings.correlation == Correlation::Parent
    }

    /// Returns true if each message of a delivered batch also gets a span in its own trace.
    pub fn joins_batches(&self) -> bool {
        self.settings.batch_correlation() == Correlation::Parent
    }

    /// Returns the parent for a span that handles only this message, if it belongs in its trace.
    pub fn previous_hop(&self, envelope: &Envelope) -> Option<Hop> {
        if self.joins_messages() { Hop::of(&envelope.attributes) } else { None }
    }

    /// Remembers the parent for the next span of a message, such as a delivery for its ack.
    pub fn remember(&self, key: DeliveryKey, hop: Hop) {
        let mut recent = self.deliveries();
        if recent.hops.insert(key, hop).is_none() {
            recent.order.push_back(key);
        }
        if recent.order.len() > MAX_DELIVERIES
            && let Some(oldest) = recent.order.pop_front()
        {
            recent.hops.remove(&oldest);
        }
    }

    /// Returns the span of a recent delivery.
    pub fn recall(&self, key: DeliveryKey) -> Option<Hop> {
        self.deliveries().hops.get(&key).cloned()
    }

    /// Remembers the offset that a group has committed in one partition. At the limit, it forgets all
    /// other offsets, and the active groups then add theirs again.
    pub fn remember_commit(&self, key: DeliveryKey, offset: i64) {
        let commits = &mut self.deliveries().commits;
        if commits.len() >= MAX_COMMITS {
            commits.clear();
        }
        commits.insert(key, offset);
    }

    /// Returns the offset of a recent commit.
    pub fn recall_commit(&self, key: DeliveryKey) -> Option<i64> {
        self.deliveries().commits.get(&key).copied()
    }

    fn deliveries(&self) -> MutexGuard<'_, RecentDeliveries> {
        self.deliveries.lock()
    }
}

#[cfg(test)]
mod tests {
    use telemetry::trace::TraceContext;

    use super::*;

    #[test]
    fn oldest_delivery_is_forgotten_at_limit() {
        let tracer = MessageTracer::new(MessagingSettings::default());
        let hop = Hop::new(&TraceContext::random().text(), None).unwrap();
        for number in (0..=MAX_DELIVERIES).chain([MAX_DELIVERIES]) {
            tracer.remember(DeliveryKey::new(number), hop.clone());
        }
        assert!(tracer.recall(DeliveryKey::new(0_usize)).is_none());
        assert!(tracer.recall(DeliveryKey::new(1_usize)).is_some());
        assert_eq!(tracer.deliveries().hops.len(), MAX_DELIVERIES);
    }
}
