//! Service time across restarts.
//!
//! The broker and the replica store deadlines in *service time*, which starts at the wall clock
//! and then advances with the monotonic clock. A correction of the wall clock therefore moves no
//! deadline; it changes the [`Skew`] between the two. The file `clock` in the data directory lets
//! the next process continue the same service time.
//!
//! After a reboot, a wall clock that is far ahead looks the same as a long downtime.
//! [`ClockFile::resume_holding`] counts neither, so that nothing expires early.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use storage::internal::read_file;
use tokio_util::sync::CancellationToken;

use crate::clock::{Clock, Uptime};
use crate::in_place_file;

const VERSION: u32 = 1;
/// The file is overwritten in place, within one sector: that is atomic and works on a full disk.
const FILE_BYTES: usize = 512;
const SAVE_INTERVAL_MS: u64 = 1_000;
/// Clocks that differ by no more than this agree.
const TOLERANCE_MS: u64 = 1_000;
/// The longest downtime that [`ClockFile::resume_holding`] counts on the evidence of the wall clock alone.
const MAX_UNCONFIRMED_DOWNTIME_MS: u64 = 3_600_000;
/// Number of holds that the file remembers.
const MAX_HOLDS: usize = 8;

/// A downtime that service time has not counted. It is stored as an array.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(u64, i64)", into = "(u64, i64)")]
struct Hold {
    /// The service time at which the node has continued.
    resumed_ms: u64,
    /// The skew of the timestamps before that.
    earlier_skew_ms: i64,
}

impl From<(u64, i64)> for Hold {
    fn from((resumed_ms, earlier_skew_ms): (u64, i64)) -> Self {
        Self { resumed_ms, earlier_skew_ms }
    }
}

impl From<Hold> for (u64, i64) {
    fn from(hold: Hold) -> Self {
        (hold.resumed_ms, hold.earlier_skew_ms)
    }
}

/// The latest downtimes that service time has not counted, oldest first. They keep the timestamps before
/// them at their wall-clock times.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holds([Option<Hold>; MAX_HOLDS]);

impl Holds {
    const NONE: Self = Self([None; MAX_HOLDS]);

    fn push(&mut self, hold: Hold) {
        self.0.rotate_left(1);
        self.0[MAX_HOLDS - 1] = Some(hold);
    }
}

/// The result of [`ClockFile::resume_holding`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResumedTime {
    /// The current service time.
    pub service_ms: u64,
    /// The apparent downtime that it omits.
    pub held_ms: u64,
    /// The omitted downtimes, including this one.
    pub holds: Holds,
}

/// Service time minus wall-clock time, in whole seconds. Converts timestamps at the API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Skew {
    ms: i64,
    holds: Holds,
}

impl Skew {
    /// A skew of `ms`, as returned by [`Skew::ms`].
    #[must_use]
    pub const fn from_ms(ms: i64) -> Self {
        Self { ms, holds: Holds::NONE }
    }

    /// The same skew, which converts the timestamps before `holds` as it did at their time.
    #[must_use]
    pub const fn with_holds(self, holds: Holds) -> Self {
        Self { ms: self.ms, holds }
    }

    /// Iterates over the holds after which service time has not caught up with the wall clock.
    fn effective_holds(&self) -> impl Iterator<Item = &Hold> {
        self.holds.0.iter().flatten().filter(|hold| hold.earlier_skew_ms > self.ms)
    }

    /// The skew in milliseconds.
    #[must_use]
    pub const fn ms(self) -> i64 {
        self.ms
    }

    /// The skew after a new measurement. It ignores jitter, so converted timestamps are stable.
    #[must_use]
    pub const fn updated(self, measured_ms: i64) -> Self {
        if measured_ms.abs_diff(self.ms) <= TOLERANCE_MS {
            self
        } else if measured_ms.unsigned_abs() <= TOLERANCE_MS {
            Self { ms: 0, ..self }
        } else {
            let ms = measured_ms.saturating_add(500).div_euclid(1_000).saturating_mul(1_000);
            Self { ms, ..self }
        }
    }

    /// Converts a stored timestamp for a client.
    #[must_use]
    pub fn to_wall(self, service_ms: u64) -> u64 {
        let next_hold = self.effective_holds().find(|hold| service_ms < hold.resumed_ms);
        let skew_ms = next_hold.map_or(self.ms, |hold| hold.earlier_skew_ms);
        service_ms.saturating_add_signed(skew_ms.saturating_neg())
    }

    /// Converts a client's timestamp. One within a hold becomes the end of that hold.
    #[must_use]
    pub fn to_service(self, wall_ms: u64) -> u64 {
        let mut earliest_ms = 0;
        for hold in self.effective_holds() {
            let service_ms = wall_ms.saturating_add_signed(hold.earlier_skew_ms);
            if service_ms < hold.resumed_ms {
                return service_ms.max(earliest_ms);
            }
            earliest_ms = hold.resumed_ms;
        }
        wall_ms.saturating_add_signed(self.ms).max(earliest_ms)
    }
}

/// Simultaneous readings of the clocks.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Reading {
    version: u32,
    service_ms: u64,
    wall_ms: u64,
    uptime: Option<Uptime>,
    /// Releases up to 0.4.0 ignore them.
    #[serde(default)]
    holds: Holds,
}

impl Reading {
    /// The service time at a later moment.
    fn advance(&self, wall_ms: u64, uptime: Option<&Uptime>) -> u64 {
        let by_wall = wall_ms.checked_sub(self.wall_ms);
        let elapsed = match (by_wall, self.uptime_until(uptime)) {
            // The wall clock has the better resolution.
            (Some(wall), Some(uptime)) if wall.abs_diff(uptime) <= TOLERANCE_MS / 10 => wall,
            (_, Some(elapsed)) | (Some(elapsed), None) => elapsed,
            // The downtime is unknown. The process may have run for this long after the reading.
            (None, None) => SAVE_INTERVAL_MS,
        };
        self.service_ms.saturating_add(elapsed)
    }

    /// The time until a later reading of the uptime. `None` after a reboot.
    fn uptime_until(&self, later: Option<&Uptime>) -> Option<u64> {
        later?.since(self.uptime.as_ref()?)
    }

    fn skew_ms(&self) -> i64 {
        self.service_ms.cast_signed().saturating_sub(self.wall_ms.cast_signed())
    }
}

/// The file in which a node records its service time.
#[derive(Clone, Debug)]
pub struct ClockFile {
    path: PathBuf,
    clock: Clock,
    holds: Holds,
}

impl ClockFile {
    /// The clock file of `data_dir`.
    #[must_use]
    pub fn new(data_dir: &Path, clock: Clock) -> Self {
        Self { path: data_dir.join("clock"), clock, holds: Holds::NONE }
    }

    /// The same file, whose records include `holds`.
    #[must_use]
    pub fn with_holds(self, holds: Holds) -> Self {
        Self { holds, ..self }
    }

    /// The current service time: the recorded one plus the downtime, which is measured by the
    /// machine's uptime or, after a reboot, by the wall clock. `None` without a readable record.
    #[must_use]
    pub fn resume(&self) -> Option<u64> {
        Some(self.last_reading()?.advance(self.clock.unix_ms(), self.clock.uptime().as_ref()))
    }

    /// Like [`Self::resume`], but omits a long downtime that only the wall clock reports. Later records
    /// include that hold.
    pub fn resume_holding(&mut self) -> Option<ResumedTime> {
        let reading = self.last_reading()?;
        let uptime = self.clock.uptime();
        let counted_ms = reading.advance(self.clock.unix_ms(), uptime.as_ref());
        let is_confirmed = reading.uptime_until(uptime.as_ref()).is_some();
        self.holds = reading.holds;
        if is_confirmed || counted_ms - reading.service_ms <= MAX_UNCONFIRMED_DOWNTIME_MS {
            return Some(ResumedTime { service_ms: counted_ms, held_ms: 0, holds: self.holds });
        }
        // The process may have run for this long after the reading, and used a time that is slightly ahead.
        let service_ms = reading.service_ms.saturating_add(3 * SAVE_INTERVAL_MS);
        let earlier_skew_ms = Skew::default().updated(reading.skew_ms()).ms();
        self.holds.push(Hold { resumed_ms: service_ms, earlier_skew_ms });
        let held_ms = counted_ms.saturating_sub(service_ms);
        tracing::warn!(
            seconds = held_ms / 1_000,
            "the wall clock is far ahead of its last reading before the reboot; this time does not count \
             toward deadlines and retention"
        );
        Some(ResumedTime { service_ms, held_ms, holds: self.holds })
    }

    fn last_reading(&self) -> Option<Reading> {
        match self.load() {
            Ok(reading) => Some(reading),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => {
                let path = self.path.display();
                tracing::warn!(%path, %error, "cannot read the clock file; using the wall clock");
                None
            }
        }
    }

    /// Records `service_ms()` once a second and when `stop` is cancelled.
    pub async fn record(self, service_ms: impl Fn() -> u64 + Send, stop: CancellationToken) {
        let mut synced_skew = None::<i64>;
        let mut is_failing = false;
        loop {
            let is_last = stop.is_cancelled();
            let reading = self.read_clocks(service_ms());
            // An older record gives the same result unless the skew has changed.
            let skew = reading.skew_ms();
            let should_sync =
                synced_skew.is_none_or(|synced_skew| synced_skew.abs_diff(skew) > TOLERANCE_MS);
            let file = self.clone();
            let save = move || file.save(&reading, should_sync);
            let saved = runtime::spawn_blocking("clock_file_write", save).await;
            let saved = saved.unwrap_or_else(|error| Err(error.into()));
            match &saved {
                Ok(()) if should_sync => synced_skew = Some(skew),
                Err(error) if !is_failing => {
                    let path = self.path.display();
                    tracing::warn!(%path, %error, "cannot write the clock file; retrying");
                }
                Ok(()) | Err(_) => (),
            }
            is_failing = saved.is_err();
            if is_last {
                return;
            }
            let interval = tokio::time::sleep(Duration::from_millis(SAVE_INTERVAL_MS));
            stop.run_until_cancelled(interval).await;
        }
    }

    /// Creates the file for a restored data directory, whose service time is `service_ms` now.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written.
    pub fn create(&self, service_ms: u64) -> io::Result<()> {
        self.save(&self.read_clocks(service_ms), true)
    }

    fn read_clocks(&self, service_ms: u64) -> Reading {
        let wall_ms = self.clock.unix_ms();
        Reading {
            version: VERSION,
            service_ms,
            wall_ms,
            uptime: self.clock.uptime(),
            holds: self.holds,
        }
    }

    fn load(&self) -> io::Result<Reading> {
        let reading: Reading = serde_json::from_slice(&read_file(&self.path)?)?;
        match reading.version {
            VERSION => Ok(reading),
            version => Err(io::Error::other(format!("unknown format version {version}"))),
        }
    }

    fn save(&self, reading: &Reading, should_sync: bool) -> io::Result<()> {
        let mut bytes = serde_json::to_vec(reading)?;
        bytes.resize(bytes.len().max(FILE_BYTES - 1), b' ');
        bytes.push(b'\n');
        let file = in_place_file::overwrite(&self.path, &bytes)?;
        if should_sync {
            file.sync_data()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;
    /// Format 1, written during another boot with the service time 2 hours behind the wall clock.
    const FIXTURE: &str = r#"{"version":1,"service_ms":36000000,"wall_ms":43200000,
        "uptime":{"boot_id":"5b0c1f0e-8a3d-4c57-9d1e-0f6a7b8c9d0e","ms":1000}}"#;

    fn resume(content: &str, wall_ms: u64) -> Option<u64> {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("clock"), content).unwrap();
        ClockFile::new(dir.path(), Clock::manual(wall_ms)).resume()
    }

    #[test]
    fn reboot_adds_wall_clock_downtime_and_keeps_skew() {
        assert_eq!(resume(FIXTURE, 13 * HOUR), Some(11 * HOUR));
    }

    #[test]
    fn reboot_with_clock_in_past_does_not_move_time_back() {
        assert_eq!(resume(FIXTURE, 0), Some(10 * HOUR + SAVE_INTERVAL_MS));
    }

    fn resume_holding(dir: &Path, wall_ms: u64) -> ResumedTime {
        let mut file = ClockFile::new(dir, Clock::manual(wall_ms));
        let resumed = file.resume_holding().unwrap();
        file.create(resumed.service_ms).unwrap();
        resumed
    }

    #[test]
    fn large_jump_at_reboot_is_not_counted_and_moves_no_timestamp() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("clock"), FIXTURE).unwrap();
        assert_eq!(resume_holding(dir.path(), 13 * HOUR).service_ms, 11 * HOUR);
        let resumed_ms = 11 * HOUR + 3_000;
        assert_eq!(resume_holding(dir.path(), 1_000 * HOUR).service_ms, resumed_ms);

        let later = resume_holding(dir.path(), 1_001 * HOUR);
        assert_eq!((later.service_ms, later.held_ms), (resumed_ms + HOUR, 0));
        let skew_ms = later.service_ms.cast_signed() - (1_001 * HOUR).cast_signed();
        let skew = Skew::from_ms(skew_ms).with_holds(later.holds);
        for (service_ms, wall_ms) in [(9 * HOUR, 11 * HOUR), (resumed_ms + 5, 1_000 * HOUR + 5)] {
            assert_eq!((skew.to_wall(service_ms), skew.to_service(wall_ms)), (wall_ms, service_ms));
        }
        assert_eq!(skew.to_service(500 * HOUR), resumed_ms);
    }

    #[test]
    fn file_with_all_holds_fits_into_one_sector() {
        let dir = tempfile::tempdir().unwrap();
        let start_ms = 1_800_000_000_000;
        ClockFile::new(dir.path(), Clock::manual(start_ms)).create(start_ms).unwrap();
        for reboot in 1..=2 * MAX_HOLDS as u64 {
            assert!(resume_holding(dir.path(), start_ms + reboot * 100_000 * HOUR).held_ms > 0);
        }
        // A manual clock has no uptime, which takes up to 80 bytes.
        let content = std::fs::read_to_string(dir.path().join("clock")).unwrap();
        assert!(content.trim_end().len() + 80 < FILE_BYTES, "{content}");
    }

    #[test]
    fn corrupt_or_newer_file_is_ignored() {
        assert_eq!(resume("", HOUR), None);
        assert_eq!(resume(&FIXTURE.replace("\"version\":1", "\"version\":2"), HOUR), None);
    }

    #[tokio::test]
    async fn restart_without_reboot_ignores_wall_clock_step() {
        let dir = tempfile::tempdir().unwrap();
        let clock = Clock::shifted();
        let file = ClockFile::new(dir.path(), clock.clone());
        let stop = CancellationToken::new();
        stop.cancel();
        file.clone().record(|| HOUR, stop).await;
        for step_ms in [86_400_000, -86_400_000] {
            clock.shift(step_ms);
            assert!((HOUR..2 * HOUR).contains(&file.resume().unwrap()));
        }
    }

    #[test]
    fn skew_ignores_jitter_and_converts_both_ways() {
        assert_eq!(Skew::default().updated(-900), Skew::default());
        let skew = Skew::default().updated(-7_200_040);
        assert_eq!((skew.ms(), skew.updated(-7_199_300)), (-7_200_000, skew));
        assert_eq!((skew.to_wall(HOUR), skew.to_service(3 * HOUR)), (3 * HOUR, HOUR));
        assert_eq!(skew.updated(700), Skew::default());
    }
}
