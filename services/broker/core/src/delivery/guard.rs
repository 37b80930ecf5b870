//! A drop guard that returns leased messages if their consumer disconnects.
//!
//! A consumer can disconnect after its messages are leased and before its response reaches the
//! connection. The messages are then released immediately, and the delivery does not count.

use std::sync::Arc;

use messaging::dispatch::LeasedMessage;

use crate::directory::{GroupRoute, ReturnedDeliveries};

/// Leased messages that are released if the guard is dropped before [`DeliveryGuard::deliver`].
#[derive(Debug)]
pub(crate) struct DeliveryGuard<K: Copy, M> {
    scope: K,
    leased: Vec<LeasedMessage>,
    returned: Arc<ReturnedDeliveries<K>>,
    route: Arc<GroupRoute<M>>,
}

impl<K: Copy, M> DeliveryGuard<K, M> {
    pub(crate) fn new(
        scope: K,
        leased: Vec<LeasedMessage>,
        returned: Arc<ReturnedDeliveries<K>>,
        route: Arc<GroupRoute<M>>,
    ) -> Self {
        Self { scope, leased, returned, route }
    }

    pub(crate) fn leased(&self) -> &[LeasedMessage] {
        &self.leased
    }

    /// Marks the first `count` messages as delivered and releases the rest. Either way, the leader
    /// maintenance task is woken to log the progress.
    pub(crate) fn deliver(mut self, count: usize) {
        self.leased.drain(..count.min(self.leased.len()));
        self.notify();
    }

    /// Like [`Self::deliver`], for the messages of a partition whose offset is below `end`.
    pub(crate) fn deliver_below(mut self, end: u64) {
        self.leased.retain(|leased| leased.id >= end);
        self.notify();
    }

    fn notify(self) {
        if self.leased.is_empty() {
            self.route.maintenance.notify_one();
        }
    }
}

impl<K: Copy, M> Drop for DeliveryGuard<K, M> {
    fn drop(&mut self) {
        if !self.leased.is_empty() {
            self.returned.put(self.scope, std::mem::take(&mut self.leased));
            self.route.maintenance.notify_one();
        }
    }
}
