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
    dirty: Arc<DirtyTotals>,
}

/// The sums over the partitions that have dirty records.
#[derive(Default)]
struct DirtyTotals {
    bytes: AtomicU64,
    partitions: AtomicU64,
}

/// One partition's part of the gauge of dirty bytes, which ends with the leader's term.
pub(super) struct DirtyBytes {
    totals: Arc<DirtyTotals>,
    own: u64,
}

impl CleanerMetrics {
    pub(super) fn new(registry: &Registry) -> Self {
        let dirty = Arc::<DirtyTotals>::default();
        let totals = Arc::clone(&dirty);
        let gauge = registry.gauge(
            "messaging_quartet_cleaner_dirty_bytes",
            "Size of the records that the cleaner has not examined yet, in the compacted partitions \
             that this broker leads",
        );
        registry.before_encoding(move || gauge.set_count(totals.bytes.load(Ordering::Relaxed)));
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
            dirty,
        }
    }

    pub(super) fn dirty_bytes(&self) -> DirtyBytes {
        DirtyBytes { totals: Arc::clone(&self.dirty), own: 0 }
    }

    pub(super) fn dirty_partitions(&self) -> u64 {
        self.dirty.partitions.load(Ordering::Relaxed)
    }
}

impl DirtyBytes {
    pub(super) fn set(&mut self, bytes: u64) {
        let totals = &self.totals;
        totals.bytes.fetch_add(bytes, Ordering::Relaxed);
        totals.bytes.fetch_sub(self.own, Ordering::Relaxed);
        totals.partitions.fetch_add(u64::from(bytes > 0), Ordering::Relaxed);
        totals.partitions.fetch_sub(u64::from(self.own > 0), Ordering::Relaxed);
        self.own = bytes;
    }
}

impl Drop for DirtyBytes {
    fn drop(&mut self) {
        self.set(0);
    }
}
