//! Bandwidth limit for replica catch-up, so that it does not starve foreground traffic of disk and
//! network.

use std::sync::{Mutex, PoisonError};

use resilience::bandwidth::BandwidthThrottle;
use tokio::time::Instant;

/// A FIFO throttle for one direction, shared by all groups of a node.
#[derive(Debug)]
pub(crate) struct Throttle(Mutex<BandwidthThrottle>);

impl Throttle {
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self(Mutex::new(BandwidthThrottle::new(bytes_per_second)))
    }

    /// Waits until `bytes` may be transferred.
    pub(crate) async fn take(&self, bytes: usize) {
        let now = Instant::now().into_std();
        let slot = self.0.lock().unwrap_or_else(PoisonError::into_inner).reserve(bytes, now);
        tokio::time::sleep_until(slot.start.into()).await;
    }
}
