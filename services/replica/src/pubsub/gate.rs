//! Restricts a subscriber to the messages of one generation.
//!
//! A subscriber is disconnected when its generation ends, but the bus can deliver further messages before
//! the connection's task runs. The subscriber would then receive a message that follows a gap.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::Bus;

const UNBOUND: u64 = u64::MAX;

/// Decides whether one subscriber receives the messages that the bus delivers.
pub(crate) struct GenerationGate {
    current: Arc<AtomicU64>,
    bound: AtomicU64,
}

impl GenerationGate {
    pub(crate) fn new(bus: &Bus) -> Self {
        Self { current: Arc::clone(&bus.generation), bound: AtomicU64::new(UNBOUND) }
    }

    /// Returns the generation to which the gate is bound.
    pub(crate) fn generation(&self) -> Option<u64> {
        Some(self.bound.load(Relaxed)).filter(|bound| *bound != UNBOUND)
    }

    /// Binds the gate to `generation`, unless it is bound already.
    pub(crate) fn bind(&self, generation: u64) {
        if self.generation().is_none() {
            // If this fails, another thread has just bound the gate.
            let _ = self.bound.compare_exchange(UNBOUND, generation, Relaxed, Relaxed);
        }
    }

    /// Returns whether the subscriber receives the message that the bus is delivering. The first message
    /// binds the gate.
    pub(crate) fn admit(&self) -> bool {
        let current = self.current.load(Relaxed);
        self.bind(current);
        self.generation() == Some(current)
    }
}

#[cfg(test)]
mod tests {
    use redis::EventFlags;
    use replication::{Epoch, Index};
    use telemetry::metrics::Registry;

    use super::*;
    use crate::pubsub::StartAt;
    use crate::pubsub::frames::Broadcast;

    /// Returns a connected bus, its epoch, and the gate of a subscriber that has received a message.
    fn subscribed() -> (Arc<Bus>, Epoch, GenerationGate) {
        let bus = Bus::new(EventFlags::default(), &Registry::default());
        let epoch = Epoch::default().next();
        bus.connect(epoch, None, StartAt::NextMessage);
        let gate = GenerationGate::new(&bus);
        assert!(gate.admit());
        (bus, epoch, gate)
    }

    fn publish(bus: &Bus, epoch: Epoch) {
        assert!(bus.publish(epoch, &Broadcast::Messages(Vec::new()), Index::ZERO));
    }

    #[test]
    fn gate_stays_open_across_handover() {
        let (bus, epoch, gate) = subscribed();
        bus.suspend();
        publish(&bus, epoch.next());
        assert!(gate.admit());

        bus.connect(epoch.next(), None, StartAt::EpochStart);
        assert!(gate.admit());
    }

    #[test]
    fn gate_closes_when_its_generation_ends() {
        let (bus, epoch, gate) = subscribed();
        bus.disconnect();
        assert!(!gate.admit());

        bus.connect(epoch, None, StartAt::NextMessage);
        gate.bind(bus.generation.load(Relaxed));
        assert!(!gate.admit());
    }

    #[test]
    fn gate_closes_when_new_primary_publishes_before_bus_follows() {
        let (bus, epoch, gate) = subscribed();
        publish(&bus, epoch);
        assert!(gate.admit());

        publish(&bus, epoch.next());
        assert!(!gate.admit());
    }

    #[test]
    fn gate_closes_when_handover_skips_an_epoch() {
        let (bus, epoch, gate) = subscribed();
        bus.suspend();
        publish(&bus, epoch.next().next());
        assert!(!gate.admit());
    }

    #[test]
    fn gate_without_a_message_stays_open_in_next_generation() {
        let (bus, epoch, _) = subscribed();
        let gate = GenerationGate::new(&bus);
        bus.disconnect();
        bus.connect(epoch.next(), None, StartAt::NextMessage);
        assert_eq!(gate.generation(), None);
        assert!(gate.admit());
    }
}
