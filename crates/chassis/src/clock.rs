//! The injectable clock. All other code takes the time from it or as a parameter.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The system clock, or a clock that a test controls.
#[derive(Clone, Debug)]
pub struct Clock(Source);

/// A reading of the machine's uptime.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Uptime {
    boot_id: String,
    ms: u64,
}

impl Uptime {
    /// Milliseconds since an earlier reading. `None` if the machine has rebooted in between.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Option<u64> {
        self.ms.checked_sub(earlier.ms).filter(|_| self.boot_id == earlier.boot_id)
    }
}

#[derive(Clone, Debug)]
enum Source {
    System,
    Shifted { by_ms: Arc<AtomicI64> },
    Manual { start: Instant, start_unix_ms: u64, elapsed_ms: Arc<AtomicU64> },
}

impl Clock {
    /// The system clock.
    #[must_use]
    pub fn system() -> Self {
        Self(Source::System)
    }

    /// A clock that stays at `unix_ms` until [`Clock::advance`] moves it. Clones share the time.
    #[must_use]
    pub fn manual(unix_ms: u64) -> Self {
        Self(Source::Manual {
            start: monotonic(),
            start_unix_ms: unix_ms,
            elapsed_ms: Arc::default(),
        })
    }

    /// The system clock with a wall-clock offset that a test sets with [`Clock::shift`]. Clones
    /// share the offset.
    #[must_use]
    pub fn shifted() -> Self {
        Self(Source::Shifted { by_ms: Arc::default() })
    }

    /// Sets the wall-clock offset of a shifted clock. Monotonic time is not affected.
    pub fn shift(&self, to_ms: i64) {
        if let Source::Shifted { by_ms } = &self.0 {
            by_ms.store(to_ms, Ordering::SeqCst);
        }
    }

    /// Moves a manual clock forward. It has no effect on other clocks.
    pub fn advance(&self, by: Duration) {
        if let Source::Manual { elapsed_ms, .. } = &self.0 {
            elapsed_ms.fetch_add(by.as_millis() as u64, Ordering::SeqCst);
        }
    }

    /// Monotonic time, for durations and deadlines.
    #[must_use]
    pub fn now(&self) -> Instant {
        match &self.0 {
            Source::System | Source::Shifted { .. } => monotonic(),
            Source::Manual { start, elapsed_ms, .. } => {
                *start + Duration::from_millis(elapsed_ms.load(Ordering::SeqCst))
            }
        }
    }

    /// Time since the machine booted, including suspension. Unlike [`Clock::now`], it can be
    /// compared between processes. `None` for a manual clock, or without `/proc`.
    #[must_use]
    pub fn uptime(&self) -> Option<Uptime> {
        if matches!(self.0, Source::Manual { .. }) {
            return None;
        }
        if let Some(host) = runtime::simulation::host() {
            let (boot, uptime) = host.uptime();
            return Some(Uptime { boot_id: boot.to_string(), ms: uptime.as_millis() as u64 });
        }
        let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let uptime = std::fs::read_to_string("/proc/uptime").ok()?;
        let seconds = uptime.split(' ').next()?.parse().ok()?;
        let ms = Duration::try_from_secs_f64(seconds).ok()?.as_millis() as u64;
        Some(Uptime { boot_id: boot_id.trim().to_owned(), ms })
    }

    /// Milliseconds since the Unix epoch, for timestamps that are stored or shown. A clock
    /// correction can move it backwards, so state machines use the highest value that they have
    /// seen.
    #[must_use]
    pub fn unix_ms(&self) -> u64 {
        match &self.0 {
            Source::System => unix_ms(),
            Source::Shifted { by_ms } => {
                unix_ms().saturating_add_signed(by_ms.load(Ordering::SeqCst))
            }
            Source::Manual { start_unix_ms, elapsed_ms, .. } => {
                start_unix_ms + elapsed_ms.load(Ordering::SeqCst)
            }
        }
    }
}

impl Default for Clock {
    fn default() -> Self {
        Self::system()
    }
}

#[expect(clippy::disallowed_methods, reason = "the one place that reads the monotonic clock")]
fn monotonic() -> Instant {
    Instant::now()
}

#[expect(clippy::disallowed_methods, reason = "the one place that reads the wall clock")]
fn unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_clock_advances_only_explicitly_and_with_clones() {
        let clock = Clock::manual(1_000);
        let other = clock.clone();
        let before = clock.now();
        other.advance(Duration::from_millis(250));
        assert_eq!(clock.unix_ms(), 1_250);
        assert_eq!(clock.now() - before, Duration::from_millis(250));
    }
}
