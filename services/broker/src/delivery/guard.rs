//! A drop guard that returns leased messages if their consumer disconnects.
//!
//! A consumer can disconnect after its messages are leased and before its response reaches the
//! connection. The messages are then released immediately, and the delivery does not count.

use std::sync::Arc;

use messaging::dispatch::Taken;

use crate::directory::{GroupRoute, ReturnedDeliveries};

/// Taken messages. Dropped before [`DeliveryGuard::deliver`], they go back.
#[derive(Debug)]
pub(crate) struct DeliveryGuard<K: Copy, M> {
    of: K,
    taken: Vec<Taken>,
    returned: Arc<ReturnedDeliveries<K>>,
    route: Arc<GroupRoute<M>>,
}

impl<K: Copy, M> DeliveryGuard<K, M> {
    pub(crate) fn new(
        of: K,
        taken: Vec<Taken>,
        returned: Arc<ReturnedDeliveries<K>>,
        route: Arc<GroupRoute<M>>,
    ) -> Self {
        Self { of, taken, returned, route }
    }

    pub(crate) fn taken(&self) -> &[Taken] {
        &self.taken
    }

    /// The first `count` are the consumer's now; the others go back. Either way the keeper is
    /// told: progress is to be reported.
    pub(crate) fn deliver(mut self, count: usize) {
        self.taken.drain(..count.min(self.taken.len()));
        self.report();
    }

    /// Like [`Self::deliver`], for the messages of a partition whose offset is below `end`.
    pub(crate) fn deliver_below(mut self, end: u64) {
        self.taken.retain(|taken| taken.id >= end);
        self.report();
    }

    fn report(self) {
        if self.taken.is_empty() {
            self.route.maintenance.notify_one();
        }
    }
}

impl<K: Copy, M> Drop for DeliveryGuard<K, M> {
    fn drop(&mut self) {
        if !self.taken.is_empty() {
            self.returned.put(self.of, std::mem::take(&mut self.taken));
            self.route.maintenance.notify_one();
        }
    }
}
