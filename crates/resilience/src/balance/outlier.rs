//! Outlier detection: temporarily ejects endpoints that fail more often than their peers.
//!
//! A circuit breaker sees one endpoint and opens only when most calls fail. An endpoint that fails
//! 10% of its calls while its peers fail none never opens it. This module compares the endpoints by
//! the rules of gRFC A50, with Envoy's defaults. Every 10 seconds it ejects endpoints whose success
//! rate is far below the mean, and endpoints that fail almost always while others do not. The first
//! ejection lasts 30 seconds, and repeated ones last longer.
//!
//! At most half of a set is ejected. If more are failing, the fault probably lies elsewhere, and
//! spreading the load is better than concentrating it on a few endpoints.

use std::sync::atomic::{
    AtomicU32, AtomicU64,
    Ordering::{AcqRel, Acquire, Relaxed, Release},
};
use std::time::{Duration, Instant};

/// Settings of outlier detection.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Config {
    /// Time between two sweeps.
    pub interval: Duration,
    /// Minimum number of endpoints with `min_calls` for the comparison with the mean. With fewer,
    /// only `failure_permille` applies.
    pub min_endpoints: usize,
    /// Minimum number of calls in an interval for an endpoint to be evaluated.
    pub min_calls: u32,
    /// Ejects an endpoint whose success rate is this many standard deviations below the mean.
    pub deviations: f64,
    /// Ejects an endpoint whose failure rate exceeds this value, in per mille, unless that of all
    /// endpoints does.
    pub failure_permille: u32,
    /// Duration of the first ejection. The nth consecutive ejection lasts n times as long.
    pub ejection_min: Duration,
    /// Maximum duration of an ejection.
    pub ejection_max: Duration,
    /// Maximum share of a set that is ejected, in per mille.
    pub ejected_max_permille: u32,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(10),
            min_endpoints: 5,
            min_calls: 50,
            deviations: 1.9,
            failure_permille: 850,
            ejection_min: Duration::from_secs(30),
            ejection_max: Duration::from_secs(300),
            ejected_max_permille: 500,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct OutlierStats {
    /// Calls (high 32 bits) and failures (low 32 bits) since the last sweep.
    counts: AtomicU64,
    /// End of the ejection, in milliseconds since the detector was created. 0 if the endpoint was
    /// never ejected.
    ejected_until: AtomicU64,
    /// Multiplier of the ejection time. An ejection increments it, and each other sweep that
    /// evaluates the endpoint decrements it.
    multiplier: AtomicU32,
}

impl OutlierStats {
    pub(super) fn count(&self, failed: bool) {
        self.counts.fetch_add((1 << 32) | u64::from(failed), Relaxed);
    }
}

#[derive(Debug)]
pub(super) struct OutlierDetector {
    config: Config,
    start: Instant,
    next_sweep_ms: AtomicU64,
}

impl OutlierDetector {
    pub(super) fn new(config: Config, start: Instant) -> Self {
        Self { config, start, next_sweep_ms: AtomicU64::new(millis(config.interval)) }
    }

    /// Returns the remaining ejection time, or `None` if the endpoint is not ejected.
    pub(super) fn ejected_for(&self, stats: &OutlierStats, now: Instant) -> Option<Duration> {
        let until = stats.ejected_until.load(Acquire);
        if until == 0 {
            return None;
        }
        let remaining_ms = until.checked_sub(self.millis(now))?;
        (remaining_ms > 0).then(|| Duration::from_millis(remaining_ms))
    }

    /// Evaluates the endpoints if the interval has elapsed. Only one concurrent caller does the
    /// work.
    pub(super) fn sweep<'a>(
        &self,
        all_stats: impl Iterator<Item = &'a OutlierStats> + Clone,
        now: Instant,
    ) {
        let now_ms = self.millis(now);
        let next_sweep_ms = self.next_sweep_ms.load(Acquire);
        if now_ms < next_sweep_ms {
            return;
        }
        let following_ms = now_ms + millis(self.config.interval);
        let claimed =
            self.next_sweep_ms.compare_exchange(next_sweep_ms, following_ms, AcqRel, Acquire);
        if claimed.is_ok() {
            self.eject_outliers(all_stats, now_ms);
        }
    }

    fn eject_outliers<'a>(
        &self,
        all_stats: impl Iterator<Item = &'a OutlierStats> + Clone,
        now_ms: u64,
    ) {
        let mut rates = Vec::new();
        for stats in all_stats.clone() {
            let counts = stats.counts.swap(0, AcqRel);
            let calls = counts >> 32;
            let failed = counts & u64::from(u32::MAX);
            if calls >= u64::from(self.config.min_calls) {
                rates.push((stats, 1.0 - failed as f64 / calls as f64));
            }
        }
        let threshold = self.threshold(rates.iter().map(|(_, rate)| *rate));
        // Worst first, because the ejection limit may not allow all of them.
        rates.sort_by(|(_, left), (_, right)| left.total_cmp(right));
        let total = all_stats.clone().count();
        let ejected = all_stats.filter(|stats| now_ms < stats.ejected_until.load(Acquire)).count();
        let max_ejected = total * self.config.ejected_max_permille as usize / 1000;
        let mut allowance = max_ejected.saturating_sub(ejected);
        for (stats, rate) in rates {
            let is_ejected = now_ms < stats.ejected_until.load(Acquire);
            match threshold {
                Some(threshold) if rate < threshold && !is_ejected => {
                    if allowance > 0 {
                        allowance -= 1;
                        self.eject(stats, now_ms);
                    }
                }
                _ => {
                    let decrement = |multiplier: u32| Some(multiplier.saturating_sub(1));
                    let _ = stats.multiplier.try_update(AcqRel, Acquire, decrement);
                }
            }
        }
    }

    /// Returns the success rate below which an endpoint is ejected, or `None` if all endpoints are
    /// failing.
    fn threshold(&self, rates: impl Iterator<Item = f64> + Clone) -> Option<f64> {
        let count = rates.clone().count();
        let floor = 1.0 - f64::from(self.config.failure_permille) / 1000.0;
        if rates.clone().all(|rate| rate < floor) {
            return None;
        }
        if count < self.config.min_endpoints {
            return Some(floor);
        }
        let mean = rates.clone().sum::<f64>() / count as f64;
        let variance = rates.map(|rate| (rate - mean).powi(2)).sum::<f64>() / count as f64;
        let below_mean = mean - self.config.deviations * variance.sqrt();
        Some(below_mean.max(floor))
    }

    fn eject(&self, stats: &OutlierStats, now_ms: u64) {
        let multiplier = stats.multiplier.fetch_add(1, AcqRel) + 1;
        let max_duration = self.config.ejection_max.max(self.config.ejection_min);
        let duration = self.config.ejection_min.saturating_mul(multiplier).min(max_duration);
        stats.ejected_until.store(now_ms + millis(duration), Release);
    }

    fn millis(&self, now: Instant) -> u64 {
        millis(now.saturating_duration_since(self.start))
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    struct Fixture {
        outliers: OutlierDetector,
        records: Vec<OutlierStats>,
        now: Instant,
    }

    impl Fixture {
        fn new(endpoints: usize) -> Self {
            let now = sim::start();
            let all_stats = (0..endpoints).map(|_| OutlierStats::default()).collect();
            Self { outliers: OutlierDetector::new(Config::default(), now), records: all_stats, now }
        }

        /// Simulates one interval with 100 calls per endpoint, of which `failures` fail.
        fn interval(&mut self, failures: &[u32]) {
            for (stats, failures) in self.records.iter().zip(failures) {
                for call in 0..100 {
                    stats.count(call < *failures);
                }
            }
            self.now += 10 * SECOND;
            self.outliers.sweep(self.records.iter(), self.now);
        }

        fn ejected(&self) -> Vec<usize> {
            let is_ejected = |index: &usize| {
                self.outliers.ejected_for(&self.records[*index], self.now).is_some()
            };
            (0..self.records.len()).filter(is_ejected).collect()
        }
    }

    #[test]
    fn outlier_is_ejected_for_increasing_durations() {
        let mut fixture = Fixture::new(6);
        fixture.interval(&[1, 0, 0, 1, 10, 0]);
        assert_eq!(fixture.ejected(), [4]);
        fixture.now += 30 * SECOND;
        assert_eq!(fixture.ejected(), [0; 0]);
        fixture.interval(&[1, 0, 0, 1, 10, 0]);
        fixture.now += 30 * SECOND;
        assert_eq!(fixture.ejected(), [4], "the second ejection is longer");
    }

    #[test]
    fn endpoints_with_equal_failure_rates_are_not_ejected() {
        for failures in [20, 100] {
            let mut fixture = Fixture::new(6);
            fixture.interval(&[failures; 6]);
            assert_eq!(fixture.ejected(), [0; 0]);
        }
    }

    #[test]
    fn small_set_ejects_only_endpoint_that_almost_always_fails() {
        let mut pair = Fixture::new(2);
        pair.interval(&[0, 80]);
        assert_eq!(pair.ejected(), [0; 0]);
        pair.interval(&[100, 100]);
        assert_eq!(pair.ejected(), [0; 0]);
        pair.interval(&[0, 100]);
        assert_eq!(pair.ejected(), [1]);
        let mut single = Fixture::new(1);
        single.interval(&[100]);
        assert_eq!(single.ejected(), [0; 0]);
    }

    #[test]
    fn at_most_half_of_endpoints_are_ejected() {
        let mut fixture = Fixture::new(6);
        for _ in 0..5 {
            fixture.interval(&[100, 100, 100, 100, 95, 0]);
            assert!(fixture.ejected().len() <= 3, "{:?}", fixture.ejected());
        }
        assert_eq!(fixture.ejected().len(), 3);
    }
}
