//! Measures the time of range reads, which tombstones and old versions prolong.
//!
//! fjall does not count the entries that a scan skips, so only the time shows what a compaction
//! could save.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::slow_disk::timed;

/// Only the start of a scan counts, so that a backup or a resync causes no compaction.
const MEASURED_STEPS: usize = 1024;

/// The total time of range reads.
#[derive(Default)]
pub(super) struct ScanTime {
    nanoseconds: AtomicU64,
}

impl ScanTime {
    /// Returns `scan` as an iterator that adds its time to the total when it is dropped.
    pub(super) const fn measure<I>(&self, scan: I) -> MeasuredScan<'_, I> {
        MeasuredScan { scan, steps: 0, elapsed: Duration::ZERO, total: self }
    }

    pub(super) fn add(&self, elapsed: Duration) {
        self.nanoseconds.fetch_add(elapsed.as_nanos() as u64, Relaxed);
    }

    pub(super) fn total(&self) -> Duration {
        Duration::from_nanos(self.nanoseconds.load(Relaxed))
    }

    pub(super) fn reset(&self) {
        self.nanoseconds.store(0, Relaxed);
    }
}

pub(super) struct MeasuredScan<'a, I> {
    scan: I,
    steps: usize,
    elapsed: Duration,
    total: &'a ScanTime,
}

impl<I: Iterator> Iterator for MeasuredScan<'_, I> {
    type Item = I::Item;

    fn next(&mut self) -> Option<Self::Item> {
        if self.steps >= MEASURED_STEPS {
            return self.scan.next();
        }
        let (item, elapsed) = timed(|| self.scan.next());
        self.steps += 1;
        self.elapsed += elapsed;
        item
    }
}

impl<I> Drop for MeasuredScan<'_, I> {
    fn drop(&mut self) {
        self.total.add(self.elapsed);
    }
}
