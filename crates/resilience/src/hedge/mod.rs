//! A second try for the few calls that take unusually long, before they have failed.
//!
//! *The Tail at Scale* (Dean, Barroso, 2013): a call that has no answer after the time in which 95 of
//! 100 have one is sent to another endpoint as well, and the first good answer counts. That costs at
//! most a twentieth more calls, and they are paid for out of the same [budget](crate::budget) as
//! retries: when everything is slow nothing is doubled.
//!
//! [`Latencies`] knows the time. It counts calls in buckets that are an eighth of a power of two wide,
//! so that it is at most an eighth too late, and forgets what is older than two periods.

mod layer;

use std::sync::atomic::{
    AtomicU32, AtomicU64,
    Ordering::{AcqRel, Acquire, Relaxed, Release},
};
use std::time::{Duration, Instant};

pub use layer::{HedgeHandle, Raced};

/// When to hedge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// A call that takes longer than this share of calls is hedged, in per mille.
    pub percentile_permille: u32,
    /// But never sooner than this: below it a second call costs more than it wins.
    pub min_delay: Duration,
    /// How long calls are collected before the time is worked out anew.
    pub period: Duration,
    /// Until so many were seen nothing is hedged.
    pub min_samples: u32,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            percentile_permille: 950,
            min_delay: Duration::from_millis(1),
            period: Duration::from_secs(10),
            min_samples: 100,
        }
    }
}

/// Eighths of a power of two, from a microsecond to an hour.
const BUCKETS: usize = 256;

/// How long calls of one service take. Without a lock.
#[derive(Debug)]
pub struct Latencies {
    config: Config,
    start: Instant,
    /// The collected ones, and those of the period before, in turn.
    counts: [[AtomicU32; BUCKETS]; 2],
    /// The number of the period that is collected.
    period: AtomicU64,
    /// When to hedge, in microseconds; 0: not yet known.
    delay: AtomicU64,
}

impl Latencies {
    #[must_use]
    pub fn new(config: Config, start: Instant) -> Self {
        Self {
            config,
            start,
            counts: [const { [const { AtomicU32::new(0) }; BUCKETS] }; 2],
            period: AtomicU64::new(0),
            delay: AtomicU64::new(0),
        }
    }

    /// How long to wait for an answer before a second call; `None`: do not make one.
    #[must_use]
    pub fn delay(&self) -> Option<Duration> {
        let micros = self.delay.load(Acquire);
        (micros != 0).then(|| Duration::from_micros(micros).max(self.config.min_delay))
    }

    /// A call was answered after this time.
    pub fn record(&self, took: Duration, now: Instant) {
        let passed = now.saturating_duration_since(self.start).as_nanos();
        let current = (passed / self.config.period.as_nanos().max(1)) as u64;
        let period = self.period.load(Acquire);
        if period < current
            && self.period.compare_exchange(period, current, AcqRel, Acquire).is_ok()
        {
            self.begin(current, current - period);
        }
        let bucket = bucket(took.as_micros().min(u128::from(u64::MAX)) as u64);
        self.counts[(current % 2) as usize][bucket].fetch_add(1, Relaxed);
    }

    /// Works out the time from what was collected, and makes room for a new period. Calls that are
    /// counted meanwhile may be lost; that changes a percentile by nothing that matters.
    fn begin(&self, current: u64, passed: u64) {
        let [new, old] = [current % 2, (current + 1) % 2].map(|index| &self.counts[index as usize]);
        if passed > 1 {
            // Nobody called for a whole period: what was collected before it is too old.
            old.iter().for_each(|count| count.store(0, Relaxed));
        }
        let counts: Vec<u64> = old
            .iter()
            .zip(new)
            .map(|(old, older)| u64::from(old.load(Relaxed)) + u64::from(older.swap(0, Relaxed)))
            .collect();
        let total: u64 = counts.iter().sum();
        if total < u64::from(self.config.min_samples) {
            self.delay.store(0, Release);
            return;
        }
        let rank = (total * u64::from(self.config.percentile_permille.min(1000))).div_ceil(1000);
        let mut seen = 0;
        let slowest = counts.iter().position(|count| {
            seen += count;
            rank <= seen
        });
        self.delay.store(upper_bound(slowest.unwrap_or(BUCKETS - 1)), Release);
    }
}

/// Values below 8 have buckets of their own; from there on each power of two has eight.
const fn bucket(micros: u64) -> usize {
    if micros < 8 {
        return micros as usize;
    }
    let power = micros.ilog2() as usize;
    let eighth = (micros >> (power - 3)) as usize & 7;
    let bucket = (power - 2) * 8 + eighth;
    if bucket < BUCKETS { bucket } else { BUCKETS - 1 }
}

/// The largest value of a bucket, and one more.
const fn upper_bound(bucket: usize) -> u64 {
    if bucket < 8 {
        return bucket as u64 + 1;
    }
    let (power, eighth) = (bucket / 8 + 2, bucket as u64 % 8);
    (8 + eighth + 1) << (power - 3)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn period(latencies: &Latencies, now: &mut Instant, slow: Duration) {
        for call in 0..1_000 {
            *now += 10 * MS;
            latencies.record(if call % 100 < 90 { 2 * MS } else { slow }, *now);
        }
    }

    #[test]
    fn it_follows_how_long_calls_take() {
        let mut now = sim::start();
        let latencies = Latencies::new(Config::default(), now);
        assert_eq!(latencies.delay(), None);
        period(&latencies, &mut now, 100 * MS);
        period(&latencies, &mut now, 100 * MS);
        let delay = latencies.delay().unwrap();
        assert!((100 * MS..=113 * MS).contains(&delay), "{delay:?}");
        (0..3).for_each(|_| period(&latencies, &mut now, 10 * MS));
        let delay = latencies.delay().unwrap();
        assert!((10 * MS..=12 * MS).contains(&delay), "{delay:?}");
        now += 1_000_000 * MS;
        latencies.record(MS, now);
        assert_eq!(latencies.delay(), None, "what was long ago says nothing");
    }

    proptest! {
        #[test]
        fn a_bucket_is_at_most_an_eighth_wide(micros in 0_u64..3_600_000_000) {
            let upper = upper_bound(bucket(micros));
            prop_assert!(micros < upper);
            prop_assert!(upper <= micros + micros / 8 + 1, "{micros} < {upper}");
        }
    }
}
