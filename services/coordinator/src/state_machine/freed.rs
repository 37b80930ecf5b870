//! Tracks memory that a compaction has freed but that is still resident.
//!
//! The allocator returns free memory to the system after one second, and it often serves new
//! allocations from other pages meanwhile. Fast writes after a large compaction would therefore add
//! to the previous peak, so they wait until that second is over.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use mutex::Mutex;
use tokio::time::Instant;

/// mimalloc's `purge_delay`, plus the time in which readers drop their clones of the store.
const PURGE_DELAY: Duration = Duration::from_millis(1250);
/// The limit exceeds the quota by 1/16, and at least by this much.
const MIN_HEADROOM_BYTES: u64 = 8 << 20;

#[derive(Debug)]
pub(crate) struct FreedMemory {
    limit_bytes: u64,
    /// The total over `recent`, so that most writes need neither the lock nor the clock.
    total_bytes: AtomicU64,
    recent: Mutex<VecDeque<Compaction>>,
}

#[derive(Debug)]
struct Compaction {
    at: Instant,
    freed_bytes: u64,
}

impl FreedMemory {
    pub(crate) fn new(quota_bytes: u64) -> Self {
        Self {
            limit_bytes: quota_bytes.saturating_add(MIN_HEADROOM_BYTES.max(quota_bytes / 16)),
            total_bytes: AtomicU64::new(0),
            recent: Mutex::default(),
        }
    }

    /// Records a compaction whose values are dropped after `delay`.
    pub(crate) fn record(&self, freed_bytes: u64, now: Instant, delay: Duration) {
        self.update(now, Some(Compaction { at: now + delay, freed_bytes }));
    }

    /// Returns whether a store of `store_bytes` and the recently freed memory exceed the limit.
    pub(crate) fn is_over_limit(&self, store_bytes: u64, now: impl FnOnce() -> Instant) -> bool {
        let is_over =
            |freed: u64| freed > 0 && store_bytes.saturating_add(freed) > self.limit_bytes;
        is_over(self.total_bytes.load(Relaxed)) && is_over(self.update(now(), None))
    }

    /// Forgets the compactions whose memory has been returned, and returns the new total.
    fn update(&self, now: Instant, added: Option<Compaction>) -> u64 {
        let mut recent = self.recent.lock();
        if let Some(compaction) = added {
            recent.push_back(compaction);
        }
        recent.retain(|compaction| now < compaction.at + PURGE_DELAY);
        let total = recent.iter().map(|compaction| compaction.freed_bytes).sum();
        self.total_bytes.store(total, Relaxed);
        total
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn freed_memory_counts_until_allocator_has_returned_it() {
        let freed = FreedMemory::new(200 * MIB);
        let start = Instant::now();
        let is_over =
            |mib, ms| freed.is_over_limit(mib * MIB, || start + Duration::from_millis(ms));
        assert!(!is_over(400, 0), "the quota alone limits a store that has freed nothing");
        freed.record(100 * MIB, start, Duration::ZERO);
        freed.record(80 * MIB, start + Duration::from_millis(500), Duration::ZERO);
        assert_eq!([is_over(32, 600), is_over(33, 600)], [false, true]);
        assert_eq!([is_over(132, 1300), is_over(133, 1300)], [false, true]);
        assert!(!is_over(200, 1800));
    }
}
