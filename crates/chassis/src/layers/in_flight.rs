//! The concurrency limit on requests (load shedding).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A counter with a maximum. It rejects instead of queueing, because a queue would only add
/// latency.
#[derive(Debug)]
pub(crate) struct InFlight {
    count: AtomicUsize,
    max: usize,
}

/// One unit of an [`InFlight`] limit, released on drop.
#[derive(Debug)]
pub(crate) struct Permit(Arc<InFlight>);

impl InFlight {
    pub(crate) fn new(max: usize) -> Self {
        Self { count: AtomicUsize::new(0), max }
    }

    pub(crate) fn try_enter(self: &Arc<Self>) -> Option<Permit> {
        let permit = Permit(Arc::clone(self));
        // Incrementing first keeps two callers from both taking the last permit.
        (self.count.fetch_add(1, Ordering::Relaxed) < self.max).then_some(permit)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.count.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permit_is_released_on_drop_and_on_rejection() {
        let in_flight = Arc::new(InFlight::new(1));
        let first = in_flight.try_enter();
        assert!(first.is_some());
        assert!(in_flight.try_enter().is_none());
        drop(first);
        assert!(in_flight.try_enter().is_some());
    }
}
