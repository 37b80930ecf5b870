//! Service time across restarts.
//!
//! The broker and the replica store deadlines in *service time*, which starts at the wall clock
//! and then advances with the monotonic clock. A correction of the wall clock therefore moves no
//! deadline; it changes the [`Skew`] between the two. The file `clock` in the data directory lets
//! the next process continue the same service time.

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
const FILE_BYTES: usize = 256;
const SAVE_INTERVAL_MS: u64 = 1_000;
/// Clocks that differ by no more than this agree.
const TOLERANCE_MS: u64 = 1_000;

/// Service time minus wall-clock time, in whole seconds. Converts timestamps at the API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Skew(i64);

impl Skew {
    /// A skew of `ms`, as returned by [`Skew::ms`].
    #[must_use]
    pub const fn from_ms(ms: i64) -> Self {
        Self(ms)
    }

    /// The skew in milliseconds.
    #[must_use]
    pub const fn ms(self) -> i64 {
        self.0
    }

    /// The skew after a new measurement. It ignores jitter, so converted timestamps are stable.
    #[must_use]
    pub const fn updated(self, measured_ms: i64) -> Self {
        if measured_ms.abs_diff(self.0) <= TOLERANCE_MS {
            self
        } else if measured_ms.unsigned_abs() <= TOLERANCE_MS {
            Self(0)
        } else {
            Self(measured_ms.saturating_add(500).div_euclid(1_000).saturating_mul(1_000))
        }
    }

    /// Converts a stored timestamp for a client.
    #[must_use]
    pub const fn to_wall(self, service_ms: u64) -> u64 {
        service_ms.saturating_add_signed(self.0.saturating_neg())
    }

    /// Converts a client's timestamp.
    #[must_use]
    pub const fn to_service(self, wall_ms: u64) -> u64 {
        wall_ms.saturating_add_signed(self.0)
    }
}

/// Simultaneous readings of the clocks.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Reading {
    version: u32,
    service_ms: u64,
    wall_ms: u64,
    uptime: Option<Uptime>,
}

impl Reading {
    /// The service time at a later moment.
    fn advance(&self, wall_ms: u64, uptime: Option<&Uptime>) -> u64 {
        let by_wall = wall_ms.checked_sub(self.wall_ms);
        let by_uptime = uptime.zip(self.uptime.as_ref()).and_then(|(now, then)| now.since(then));
        let elapsed = match (by_wall, by_uptime) {
            // The wall clock has the better resolution.
            (Some(wall), Some(uptime)) if wall.abs_diff(uptime) <= TOLERANCE_MS / 10 => wall,
            (_, Some(elapsed)) | (Some(elapsed), None) => elapsed,
            // The downtime is unknown. The process may have run for this long after the reading.
            (None, None) => SAVE_INTERVAL_MS,
        };
        self.service_ms.saturating_add(elapsed)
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
}

impl ClockFile {
    /// The clock file of `data_dir`.
    #[must_use]
    pub fn new(data_dir: &Path, clock: Clock) -> Self {
        Self { path: data_dir.join("clock"), clock }
    }

    /// The current service time: the recorded one plus the downtime, which is measured by the
    /// machine's uptime or, after a reboot, by the wall clock. `None` without a readable record.
    #[must_use]
    pub fn resume(&self) -> Option<u64> {
        match self.load() {
            Ok(reading) => {
                Some(reading.advance(self.clock.unix_ms(), self.clock.uptime().as_ref()))
            }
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
        Reading { version: VERSION, service_ms, wall_ms, uptime: self.clock.uptime() }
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
