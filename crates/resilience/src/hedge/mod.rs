//! Hedged requests: a second attempt for calls that are unusually slow.
//!
//! As in *The Tail at Scale* (Dean and Barroso, 2013), a call that has no response after the p95
//! latency is also sent to another endpoint, and the first successful response wins. This adds at
//! most 5% more calls. Hedged requests draw on the retry [budget](crate::budget), so the load does
//! not double when all calls are slow.
//!
//! [`Latencies`] computes the delay from a histogram of the last two periods. It has 8 buckets per
//! power of two, so the delay is at most 12.5% too long.

mod layer;

use std::sync::atomic::{
    AtomicU32, AtomicU64,
    Ordering::{AcqRel, Acquire, Relaxed, Release},
};
use std::time::{Duration, Instant};

pub use layer::{HedgeHandle, Raced};

/// Settings for hedged requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// Latency percentile after which a call is hedged, in per mille.
    pub percentile_permille: u32,
    /// Minimum delay. Below it, a hedged request costs more than it saves.
    pub min_delay: Duration,
    /// Interval at which the delay is recomputed.
    pub period: Duration,
    /// Minimum number of samples. With fewer, no call is hedged.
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

/// Number of histogram buckets: 8 per power of two, from 1 µs to over an hour.
const BUCKETS: usize = 256;

/// Lock-free latency histogram of one service.
#[derive(Debug)]
pub struct Latencies {
    config: Config,
    start: Instant,
    /// The histograms of the current and the previous period, indexed by period number modulo 2.
    counts: [[AtomicU32; BUCKETS]; 2],
    period: AtomicU64,
    /// Hedge delay in microseconds, or 0 if it is unknown.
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

    /// Returns the time after which a call is hedged, or `None` if there are too few samples.
    #[must_use]
    pub fn delay(&self) -> Option<Duration> {
        let micros = self.delay.load(Acquire);
        (micros != 0).then(|| Duration::from_micros(micros).max(self.config.min_delay))
    }

    /// Records the latency of a successful call.
    pub fn record(&self, latency: Duration, now: Instant) {
        let elapsed = now.saturating_duration_since(self.start).as_nanos();
        let current = (elapsed / self.config.period.as_nanos().max(1)) as u64;
        let period = self.period.load(Acquire);
        if period < current
            && self.period.compare_exchange(period, current, AcqRel, Acquire).is_ok()
        {
            self.start_period(current, current - period);
        }
        let bucket = bucket(latency.as_micros().min(u128::from(u64::MAX)) as u64);
        self.counts[(current % 2) as usize][bucket].fetch_add(1, Relaxed);
    }

    /// Recomputes the delay and clears the histogram for period `current`. Concurrent samples may
    /// be lost, which has a negligible effect on the percentile.
    fn start_period(&self, current: u64, elapsed: u64) {
        // The current period reuses the histogram of the period before the previous one.
        let reused = &self.counts[(current % 2) as usize];
        let previous = &self.counts[((current + 1) % 2) as usize];
        if elapsed > 1 {
            // A whole period had no calls, so the samples before it are too old.
            for count in previous {
                count.store(0, Relaxed);
            }
        }
        let mut counts: Vec<u64> = Vec::with_capacity(BUCKETS);
        for (newer, older) in previous.iter().zip(reused) {
            let newer_count = newer.load(Relaxed);
            let older_count = older.swap(0, Relaxed);
            counts.push(u64::from(newer_count) + u64::from(older_count));
        }
        let total: u64 = counts.iter().sum();
        if total < u64::from(self.config.min_samples) {
            self.delay.store(0, Release);
            return;
        }
        let rank = (total * u64::from(self.config.percentile_permille.min(1000))).div_ceil(1000);
        let mut cumulative = 0;
        let percentile_bucket = counts.iter().position(|count| {
            cumulative += count;
            cumulative >= rank
        });
        self.delay.store(upper_bound(percentile_bucket.unwrap_or(BUCKETS - 1)), Release);
    }
}

/// Returns the bucket of a latency. Each value below 8 has its own bucket, and each higher power of
/// two has 8.
const fn bucket(micros: u64) -> usize {
    if micros < 8 {
        return micros as usize;
    }
    let power = micros.ilog2() as usize;
    let eighth = (micros >> (power - 3)) as usize & 7;
    let bucket = (power - 2) * 8 + eighth;
    if bucket < BUCKETS { bucket } else { BUCKETS - 1 }
}

/// Returns the exclusive upper bound of a bucket.
const fn upper_bound(bucket: usize) -> u64 {
    if bucket < 8 {
        return bucket as u64 + 1;
    }
    let power = bucket / 8 + 2;
    let eighth = bucket as u64 % 8;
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
    fn delay_follows_recent_p95_latency() {
        let mut now = sim::start();
        let latencies = Latencies::new(Config::default(), now);
        assert_eq!(latencies.delay(), None);
        period(&latencies, &mut now, 100 * MS);
        period(&latencies, &mut now, 100 * MS);
        let delay = latencies.delay().unwrap();
        assert!((100 * MS..=113 * MS).contains(&delay), "{delay:?}");
        for _ in 0..3 {
            period(&latencies, &mut now, 10 * MS);
        }
        let delay = latencies.delay().unwrap();
        assert!((10 * MS..=12 * MS).contains(&delay), "{delay:?}");
        now += 1_000_000 * MS;
        latencies.record(MS, now);
        assert_eq!(latencies.delay(), None, "old samples have expired");
    }

    proptest! {
        #[test]
        fn bucket_upper_bound_is_within_one_eighth(micros in 0_u64..3_600_000_000) {
            let upper = upper_bound(bucket(micros));
            prop_assert!(micros < upper);
            prop_assert!(upper <= micros + micros / 8 + 1, "{micros} < {upper}");
        }
    }
}
