//! Virtual time: a manually advanced clock, and node clocks that drift.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use mutex::Mutex;

use crate::rng::Rng;

/// Returns the time origin of every simulation in this process. Only differences from it are
/// meaningful. It exists because an `Instant` cannot be built from a number.
#[must_use]
pub fn start() -> Instant {
    static START: OnceLock<Instant> = OnceLock::new();
    #[expect(clippy::disallowed_methods, reason = "an arbitrary origin; nothing measures with it")]
    *START.get_or_init(Instant::now)
}

/// A clock that moves only when advanced. Clones share the same time.
#[derive(Clone, Debug)]
pub struct Clock {
    now: Arc<Mutex<Instant>>,
}

impl Default for Clock {
    fn default() -> Self {
        Self { now: Arc::new(Mutex::new(start())) }
    }
}

impl Clock {
    /// Returns the current time.
    #[must_use]
    pub fn now(&self) -> Instant {
        *self.now.lock()
    }

    /// Returns the time since [`start`].
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.now() - start()
    }

    /// Advances the clock and all its clones.
    pub fn advance(&self, by: Duration) {
        *self.now.lock() += by;
    }
}

/// A node's clock, which runs faster or slower than the simulation's time.
#[derive(Clone, Copy, Debug)]
pub struct SkewedClock {
    /// Drift in parts per 1,000. A positive value runs fast.
    drift: i64,
}

impl SkewedClock {
    /// Returns a clock with a random drift of at most `max_drift` parts per 1,000.
    pub fn random(rng: &mut Rng, max_drift: i64) -> Self {
        Self { drift: rng.around_zero(max_drift) }
    }

    /// Converts simulation time to this clock's time.
    #[must_use]
    pub const fn local(self, now: u64) -> u64 {
        now.saturating_add_signed(now.cast_signed() * self.drift / 1_000)
    }

    /// Returns the simulation time at which this clock reaches `local`.
    #[must_use]
    pub const fn global(self, local: u64) -> u64 {
        let at = (local.cast_signed() * 1_000 / (1_000 + self.drift)).cast_unsigned();
        if self.local(at) < local { at + 1 } else { at }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clones_share_time() {
        let clock = Clock::default();
        let other = clock.clone();
        clock.advance(Duration::from_secs(3));
        assert_eq!(other.now() - start(), Duration::from_secs(3));
    }
}
