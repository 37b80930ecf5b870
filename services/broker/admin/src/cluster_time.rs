//! The cluster time of a data directory that a restore or a salvage writes.

use std::io;
use std::path::Path;
use std::time::Instant;

use chassis::clock::Clock;
use chassis::clock_file::{ClockFile, Holds};
use messaging::ids::Millis;

/// Cluster time that keeps running while the directory is written.
///
/// If it stood still, the broker would take the duration of the work for a step of the wall clock,
/// and would shift every stored timestamp by that duration.
pub(crate) struct ClusterTime {
    clock: Clock,
    started: Instant,
    start_ms: Millis,
    holds: Holds,
}

impl ClusterTime {
    /// Starts at `start_ms`, which is the cluster time now.
    pub(crate) fn start(clock: Clock, start_ms: Millis) -> Self {
        Self { started: clock.now(), clock, start_ms, holds: Holds::default() }
    }

    /// Continues the time of a stopped broker. Returns `None` without a readable clock file.
    pub(crate) fn resume(clock: Clock, data_dir: &Path) -> Option<Self> {
        let resumed = ClockFile::new(data_dir, clock.clone()).resume_holding()?;
        Some(Self { holds: resumed.holds, ..Self::start(clock, resumed.service_ms) })
    }

    pub(crate) fn now_ms(&self) -> Millis {
        let elapsed = self.clock.now().saturating_duration_since(self.started);
        self.start_ms.saturating_add(elapsed.as_millis() as u64)
    }

    /// Creates the clock file from which a broker on `data_dir` continues this time.
    pub(crate) fn save(&self, data_dir: &Path) -> io::Result<()> {
        ClockFile::new(data_dir, self.clock.clone()).with_holds(self.holds).create(self.now_ms())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn duration_of_restore_does_not_change_skew() {
        const SKEW_MS: Millis = 5_000;
        let clock = Clock::manual(1_000_000);
        let time = ClusterTime::start(clock.clone(), clock.unix_ms() + SKEW_MS);
        clock.advance(Duration::from_secs(600));
        let data_dir = tempfile::tempdir().unwrap();
        time.save(data_dir.path()).unwrap();

        let resumed_ms = ClockFile::new(data_dir.path(), clock.clone()).resume();
        assert_eq!(resumed_ms, Some(clock.unix_ms() + SKEW_MS));
    }
}
