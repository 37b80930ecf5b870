//! Decides from the WAL's fsyncs whether the disk is slow.

use std::time::Duration;

/// An fsync of this duration makes a flush of the engine block reads for a quarter of a second.
const SLOW_FSYNC: Duration = Duration::from_millis(50);
/// Time for which the disk counts as slow after a slow fsync.
const SLOW_PERIOD_MS: u64 = 10_000;

#[derive(Default)]
pub(super) struct DiskLatency {
    slow_until_ms: u64,
}

impl DiskLatency {
    /// Records the duration of the latest fsync, and returns whether the disk is slow.
    pub(super) fn observe(&mut self, last_fsync: Duration, now_ms: u64) -> bool {
        if last_fsync >= SLOW_FSYNC {
            self.slow_until_ms = now_ms + SLOW_PERIOD_MS;
        }
        now_ms < self.slow_until_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_is_slow_from_slow_fsync_until_period_has_passed() {
        let mut latency = DiskLatency::default();
        let fast = Duration::from_millis(2);
        assert!(!latency.observe(fast, 0));
        assert!(latency.observe(Duration::from_millis(300), 100));
        assert!(latency.observe(fast, SLOW_PERIOD_MS));
        assert!(!latency.observe(fast, SLOW_PERIOD_MS + 100));
    }
}
