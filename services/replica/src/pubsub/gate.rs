//! Keeps the messages of a new generation from the subscribers of an earlier one.
//!
//! Those subscribers are disconnected, but the bus can reconnect before their tasks run. They would
//! then receive a message that follows a gap.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::Bus;

/// Generations start at 1.
const ANY_GENERATION: u64 = 0;

/// Decides whether one subscriber receives the messages that the bus delivers.
pub(crate) struct GenerationGate {
    current: Arc<AtomicU64>,
    required: AtomicU64,
}

impl GenerationGate {
    pub(crate) fn new(bus: &Bus) -> Self {
        Self { current: Arc::clone(&bus.generation), required: AtomicU64::new(ANY_GENERATION) }
    }

    /// Admits only the messages of `generation`, or those of all generations if it is `None`.
    pub(crate) fn require(&self, generation: Option<u64>) {
        self.required.store(generation.unwrap_or(ANY_GENERATION), Relaxed);
    }

    pub(crate) fn is_open(&self) -> bool {
        let required = self.required.load(Relaxed);
        required == ANY_GENERATION || required == self.current.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use redis::EventFlags;
    use replication::Epoch;
    use telemetry::metrics::Registry;

    use super::*;
    use crate::pubsub::{Connectivity, StartAt};

    #[test]
    fn gate_outlasts_handover_and_closes_with_next_generation() {
        let bus = Bus::new(EventFlags::default(), &Registry::default());
        let epoch = Epoch::default().next();
        bus.connect(epoch, None, StartAt::NextMessage);
        let Connectivity::Connected { generation, .. } = bus.connectivity() else {
            panic!("the bus is not connected");
        };
        let gate = GenerationGate::new(&bus);
        gate.require(Some(generation));

        bus.suspend();
        bus.connect(epoch.next(), None, StartAt::EpochStart);
        assert!(gate.is_open());

        bus.disconnect();
        bus.connect(epoch.next(), None, StartAt::NextMessage);
        assert!(!gate.is_open());

        gate.require(None);
        assert!(gate.is_open());
    }
}
