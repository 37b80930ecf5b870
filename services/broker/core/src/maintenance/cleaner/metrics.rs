//! The metrics of the cleaner.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use telemetry::metrics::{Counter, Registry};

/// The totals of the entries that a pass has committed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PassTotals {
    pub(super) removed_messages: u64,
    pub(super) removed_bytes: u64,
    pub(super) written_bytes: u64,
}

/// The metrics of all partitions that this broker leads.
pub(super) struct CleanerMetrics {
    pub(super) passes: Counter,
    pub(super) removed_messages: Counter,
    pub(super) removed_bytes: Counter,
    pub(super) written_bytes: Counter,
    dirty_bytes: Arc<AtomicU64>,
}

/// One partition's part of the gauge of dirty bytes, which ends with the leader's term.
pub(super) struct DirtyBytes {
    total: Arc<AtomicU64>,
    own: u64,
}

impl CleanerMetrics {
    pub(super) fn new(registry: &Registry) -> Self {
        let dirty_bytes = Arc::<AtomicU64>::default();
        let total = Arc::clone(&dirty_bytes);
        let gauge = registry.gauge(
            "messaging_quartet_cleaner_dirty_bytes",
            "Size of the records that the cleaner has not examined yet, in the compacted partitions \
             that this broker leads",
        );
        registry.before_encoding(move || gauge.set_count(total.load(Ordering::Relaxed)));
        Self {
            passes: registry.counter(
                "messaging_quartet_cleaner_passes",
                "Passes over compacted partitions that this broker has completed",
            ),
            removed_messages: registry.counter(
                "messaging_quartet_cleaner_removed_messages",
                "Superseded messages and expired tombstones that this broker's cleaner has removed",
            ),
            removed_bytes: registry.counter(
                "messaging_quartet_cleaner_removed_bytes",
                "Bytes by which this broker's cleaner has shrunk compacted partitions",
            ),
            written_bytes: registry.counter(
                "messaging_quartet_cleaner_written_bytes",
                "Size of the log entries in which this broker's cleaner has stored surviving records",
            ),
            dirty_bytes,
        }
    }

    pub(super) fn dirty_bytes(&self) -> DirtyBytes {
        DirtyBytes { total: Arc::clone(&self.dirty_bytes), own: 0 }
    }
}

impl DirtyBytes {
    pub(super) fn set(&mut self, bytes: u64) {
        self.total.fetch_add(bytes, Ordering::Relaxed);
        self.total.fetch_sub(self.own, Ordering::Relaxed);
        self.own = bytes;
    }
}

impl Drop for DirtyBytes {
    fn drop(&mut self) {
        self.set(0);
    }
}
