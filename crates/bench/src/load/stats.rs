//! Request counts and the latency histogram of one measurement.

use std::time::Duration;

use hdrhistogram::Histogram;
use tokio::time::Instant;

/// Upper bound of the histogram, above any request timeout.
const MAX_LATENCY_US: u64 = 60_000_000;
/// Precision of the histogram.
const SIGNIFICANT_DIGITS: u8 = 3;

/// The period in which responses are counted. Requests before `start` are the warm-up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Window {
    pub(crate) start: Instant,
    pub(crate) end: Instant,
}

impl Window {
    pub(crate) fn after(warm_up: Duration, length: Duration) -> Self {
        let start = Instant::now() + warm_up;
        Self { start, end: start + length }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Stats {
    /// Number of successful responses received within the window.
    pub(crate) completed: u64,
    /// Number of overload responses received within the window, each of which caused a retry.
    pub(crate) rejected: u64,
    pub(crate) errors: u64,
    pub(crate) first_error: Option<String>,
    /// Latency of every successful request that was in flight during the window.
    latency_us: Histogram<u64>,
    /// The same, but from the first attempt. Empty unless the load retries.
    with_retries_us: Histogram<u64>,
}

impl Stats {
    pub(crate) fn new() -> Self {
        let latency_us = Histogram::new_with_bounds(1, MAX_LATENCY_US, SIGNIFICANT_DIGITS)
            .expect("the histogram bounds are valid constants");
        let with_retries_us = latency_us.clone();
        Self {
            completed: 0,
            rejected: 0,
            errors: 0,
            first_error: None,
            latency_us,
            with_retries_us,
        }
    }

    /// Records a successful response.
    pub(crate) fn record(&mut self, window: Window, sent: Instant, received: Instant) {
        if received < window.start {
            return;
        }
        if received <= window.end {
            self.completed += 1;
        }
        self.record_latency(received - sent);
    }

    /// Records a latency without counting a request.
    pub(crate) fn record_latency(&mut self, time: Duration) {
        self.latency_us.saturating_record(micros(time));
    }

    /// Records an overload response.
    pub(super) fn record_rejection(&mut self, window: Window, received: Instant) {
        self.rejected += u64::from((window.start..=window.end).contains(&received));
    }

    /// Records the time from a request's first attempt to its successful response.
    pub(super) fn record_with_retries(
        &mut self,
        window: Window,
        first: Instant,
        received: Instant,
    ) {
        if received >= window.start {
            self.with_retries_us.saturating_record(micros(received - first));
        }
    }

    /// Records errors. Unlike successes, they also count during warm-up.
    pub(crate) fn fail(&mut self, count: u64, describe: impl FnOnce() -> String) {
        self.errors += count;
        if count > 0 && self.first_error.is_none() {
            self.first_error = Some(describe());
        }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.completed += other.completed;
        self.rejected += other.rejected;
        self.errors += other.errors;
        if self.first_error.is_none() {
            self.first_error.clone_from(&other.first_error);
        }
        self.latency_us.add(&other.latency_us).expect("both histograms have the same bounds");
        self.with_retries_us
            .add(&other.with_retries_us)
            .expect("both histograms have the same bounds");
    }

    /// Returns the latency at `quantile` (0 to 1), in milliseconds.
    pub(crate) fn quantile_ms(&self, quantile: f64) -> f64 {
        self.latency_us.value_at_quantile(quantile) as f64 / 1e3
    }

    /// Like [`Self::quantile_ms`], but from the first attempt. `None` unless the load retries.
    pub(crate) fn quantile_with_retries_ms(&self, quantile: f64) -> Option<f64> {
        let histogram = &self.with_retries_us;
        (!histogram.is_empty()).then(|| histogram.value_at_quantile(quantile) as f64 / 1e3)
    }

    /// Returns the successful responses per second in a window of this length.
    pub(crate) fn rate(&self, window: Duration) -> f64 {
        self.completed as f64 / window.as_secs_f64()
    }

    pub(crate) fn max_ms(&self) -> f64 {
        self.latency_us.max() as f64 / 1e3
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_before_window_is_ignored_and_after_window_records_only_latency() {
        let start = Instant::now();
        let second = Duration::from_secs(1);
        let window = Window { start: start + second, end: start + 2 * second };
        let mut stats = Stats::new();
        stats.record(window, start, start + second / 2);
        assert_eq!((stats.completed, stats.latency_us.len()), (0, 0));
        stats.record(window, start, start + 3 * second / 2);
        stats.record(window, start + 3 * second / 2, start + 4 * second);
        assert_eq!((stats.completed, stats.latency_us.len()), (1, 2));
        assert!((2_490.0..2_510.0).contains(&stats.max_ms()), "{}", stats.max_ms());
    }

    #[test]
    fn only_first_error_is_kept() {
        let mut stats = Stats::new();
        stats.fail(0, || "none".to_owned());
        stats.fail(1, || "first".to_owned());
        stats.fail(2, || "second".to_owned());
        assert_eq!((stats.errors, stats.first_error.as_deref()), (3, Some("first")));
    }
}
