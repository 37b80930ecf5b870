//! Samples of counters from the last 10 minutes, for rates and charts.
//!
//! Queues and topics are sampled only while a page shows them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mutex::Mutex;

const RETENTION: Duration = Duration::from_mins(10);
/// A sample that follows the previous one more closely is dropped.
const MIN_SAMPLE_INTERVAL: Duration = Duration::from_millis(900);
/// The window over which a rate is averaged.
const RATE_WINDOW_SECONDS: f64 = 10.0;
/// A larger increase between two samples is a gap in the offsets of a topic.
const MAX_INCREASE: f64 = 4e9;
/// Maximum number of series. Exceeding it clears the history.
const MAX_SERIES: usize = 4_096;

/// The samples of all series, by name. Clones share them.
#[derive(Clone, Default)]
pub(super) struct History(Arc<Mutex<BTreeMap<String, VecDeque<Sample>>>>);

#[derive(Clone)]
struct Sample {
    at: Instant,
    counts: Vec<f64>,
}

/// The samples of one series, oldest first.
#[derive(Default)]
pub(super) struct Series(Vec<Point>);

struct Point {
    /// The time in seconds relative to now, so at most zero.
    seconds: f64,
    counts: Vec<f64>,
}

impl History {
    /// Adds a sample to the series `name` and returns the series.
    pub(super) fn record(&self, name: &str, now: Instant, counts: &[f64]) -> Series {
        let mut all = self.0.lock();
        if all.len() >= MAX_SERIES && !all.contains_key(name) {
            all.clear();
        }
        let samples = all.entry(name.to_owned()).or_default();
        let age = |sample: &Sample| now.saturating_duration_since(sample.at);
        samples.retain(|sample| age(sample) < RETENTION && sample.counts.len() == counts.len());
        if samples.back().is_none_or(|last| age(last) >= MIN_SAMPLE_INTERVAL) {
            samples.push_back(Sample { at: now, counts: counts.to_vec() });
        }
        let point = |sample: &Sample| Point {
            seconds: -age(sample).as_secs_f64(),
            counts: sample.counts.clone(),
        };
        Series(samples.iter().map(point).collect())
    }
}

impl Series {
    /// The increase of a counter per second over the last 10 seconds; `None` with fewer than two
    /// samples in that time.
    pub(super) fn rate(&self, counter: usize) -> Option<f64> {
        let now = self.0.last()?.seconds;
        let recent =
            self.intervals(counter).filter(|interval| now - interval.from <= RATE_WINDOW_SECONDS);
        let mut increase = 0.0;
        let mut seconds = 0.0;
        for interval in recent {
            increase += interval.increase;
            seconds += interval.to - interval.from;
        }
        (seconds > 0.0).then(|| increase / seconds)
    }

    /// Returns the values of a counter over time.
    pub(super) fn values(&self, counter: usize) -> Vec<(f64, f64)> {
        self.0.iter().map(|point| (point.seconds, point.counts[counter])).collect()
    }

    /// Returns the per-second rate of a counter over time.
    pub(super) fn rates(&self, counter: usize) -> Vec<(f64, f64)> {
        self.intervals(counter)
            .map(|interval| (interval.to, interval.increase / (interval.to - interval.from)))
            .collect()
    }

    /// Omits intervals in which the counter decreased or jumped. An object was deleted or created,
    /// or a node lagged, so the real increase is unknown.
    fn intervals(&self, counter: usize) -> impl Iterator<Item = Interval> {
        self.0.windows(2).filter_map(move |pair| {
            let [before, after] = pair else { return None };
            let increase = after.counts[counter] - before.counts[counter];
            let is_usable =
                (0.0..MAX_INCREASE).contains(&increase) && after.seconds > before.seconds;
            is_usable.then_some(Interval { from: before.seconds, to: after.seconds, increase })
        })
    }
}

/// The time between two consecutive samples.
struct Interval {
    from: f64,
    to: f64,
    increase: f64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_covers_recent_samples_and_skips_decreases() {
        let history = History::default();
        let start = resilience::Clock::now(&resilience::SystemClock);
        let record =
            |seconds, count| history.record("jobs", start + Duration::from_secs(seconds), &[count]);
        assert_eq!(record(0, 100.0).rate(0), None);
        assert_eq!(record(2, 300.0).rate(0), Some(100.0));
        assert_eq!(record(100, 300.0).rate(0), None, "old samples do not count");
        assert_eq!(record(102, 290.0).rate(0), None);
        let series = record(104, 330.0);
        assert_eq!(series.rate(0), Some(20.0));
        assert_eq!(series.rates(0).len(), 3);
        assert_eq!(record(106, 1.8e15).rate(0), Some(20.0), "a gap in the offsets does not count");
        assert_eq!(record(3_000, 40.0).values(0).len(), 1, "old samples expire");
    }

    #[test]
    fn simultaneous_samples_count_once() {
        let history = History::default();
        let now = resilience::Clock::now(&resilience::SystemClock);
        history.record("jobs", now, &[1.0]);
        assert_eq!(history.record("jobs", now, &[2.0]).values(0).len(), 1);
    }
}
