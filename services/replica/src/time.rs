//! Group time, in which keys expire: the service time of the primary.
//!
//! It advances with the monotonic clock, so a step of the wall clock neither shortens nor extends a
//! TTL. A follower adopts its primary's time and keeps it when it is promoted. A restart continues
//! it from the [clock file](chassis::clock_file).

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Instant;

use chassis::clock::Clock;
use chassis::clock_file::Skew;

/// A replica that is ahead of its primary by less than this slews its clock instead of stepping it.
const SLEW_LIMIT_MS: i64 = 1_000;
/// Slew per call of [`GroupTime::follow`].
const SLEW_STEP_MS: i64 = 10;

/// This node's estimate of the group time. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct GroupTime {
    clock: Clock,
    start: Instant,
    /// The group's time when this node started.
    start_ms: Arc<AtomicI64>,
    skew_ms: Arc<AtomicI64>,
}

impl GroupTime {
    /// Continues at `resumed_ms`, or starts at the wall clock.
    pub(crate) fn new(clock: Clock, resumed_ms: Option<u64>) -> Self {
        let start_ms = resumed_ms.unwrap_or_else(|| clock.unix_ms()).cast_signed();
        let start_ms = Arc::new(AtomicI64::new(start_ms));
        Self { start: clock.now(), start_ms, skew_ms: Arc::default(), clock }
    }

    /// Group time minus this machine's wall clock, in which clients see expiry times.
    pub(crate) fn skew(&self) -> Skew {
        let measured_ms = self.now_ms().cast_signed() - self.clock.unix_ms().cast_signed();
        let previous = Skew::from_ms(self.skew_ms.load(Relaxed));
        let skew = previous.updated(measured_ms);
        if skew != previous {
            self.skew_ms.store(skew.ms(), Relaxed);
            tracing::warn!(
                skew_ms = skew.ms(),
                "offset between group time and the wall clock changed; TTLs are not affected"
            );
        }
        skew
    }

    /// Milliseconds since this node started: for durations, such as lag.
    pub(crate) fn local_ms(&self) -> u64 {
        self.clock.now().saturating_duration_since(self.start).as_millis() as u64
    }

    /// Milliseconds since 1970.
    pub(crate) fn now_ms(&self) -> u64 {
        self.ms_at(self.clock.now())
    }

    /// Like [`Self::now_ms`], for a caller that has just read the clock.
    pub(crate) fn ms_at(&self, now: Instant) -> u64 {
        let local_ms = now.saturating_duration_since(self.start).as_millis() as u64;
        local_ms.saturating_add_signed(self.start_ms.load(Relaxed))
    }

    /// Microseconds since 1970.
    pub(crate) fn now_us(&self) -> u64 {
        let local_us = self.clock.now().saturating_duration_since(self.start).as_micros() as u64;
        local_us.saturating_add_signed(self.start_ms.load(Relaxed).saturating_mul(1000))
    }

    /// Adjusts to the primary's time, which is [`Self::local_ms`] minus `offset_ms`. Only the
    /// driver calls it, every 100 ms and before an election.
    pub(crate) fn follow(&self, offset_ms: i64) {
        let theirs = -offset_ms;
        let ours = self.start_ms.load(Relaxed);
        let ahead = ours - theirs;
        let next = if (1..SLEW_LIMIT_MS).contains(&ahead) {
            // A step back would resurrect keys that have just expired.
            ours - ahead.min(SLEW_STEP_MS)
        } else {
            theirs
        };
        self.start_ms.store(next, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn wall_clock_step_does_not_affect_group_time() {
        let clock = Clock::shifted();
        let time = GroupTime::new(clock.clone(), None);
        let before = time.now_ms();
        clock.shift(-3_600_000);
        assert!(before <= time.now_ms());
        clock.shift(3_600_000);
        assert!(time.now_ms() < before + 60_000);
    }

    #[test]
    fn replica_adopts_primary_time_and_slews_small_corrections() {
        let clock = Clock::manual(1_000_000);
        let time = GroupTime::new(clock.clone(), None);
        time.follow(-5_000_000);
        assert_eq!(time.now_ms(), 5_000_000);
        time.follow(-4_999_985);
        assert_eq!(time.now_ms(), 4_999_990);
        for _ in 0..3 {
            clock.advance(Duration::from_millis(100));
            let before = time.now_ms();
            time.follow(-4_999_985);
            assert!(before - 100 < time.now_ms());
        }
        assert_eq!(time.now_ms(), 4_999_985 + 300);
        time.follow(-1_000);
        assert_eq!(time.now_ms(), 1_300, "a large offset is stepped");
    }
}
