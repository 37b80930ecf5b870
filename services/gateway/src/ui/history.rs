//! Samples of counters from the last 10 minutes, for rates and charts.
//!
//! Queues and topics are sampled only while a page shows them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How far back it goes.
const KEPT: Duration = Duration::from_mins(10);
/// Two looks that are closer count as one.
const APART: Duration = Duration::from_millis(900);
/// A rate is one over so long.
const RECENT_SECONDS: f64 = 10.0;
/// Most things that are kept. Beyond that, all begins anew.
const THINGS: usize = 4_096;

/// Clones share it.
#[derive(Clone, Default)]
pub(super) struct History(Arc<Mutex<BTreeMap<String, VecDeque<Seen>>>>);

#[derive(Clone)]
struct Seen {
    at: Instant,
    counts: Vec<f64>,
}

/// How the counts of one thing went, the oldest first. Seconds are those before now, below zero.
pub(super) struct Course(Vec<(f64, Vec<f64>)>);

impl History {
    /// Remembers what was seen now, and tells what was before.
    pub(super) fn note(&self, thing: &str, now: Instant, counts: &[f64]) -> Course {
        // A panic cannot leave a half-changed list behind.
        let mut things = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if things.len() >= THINGS && !things.contains_key(thing) {
            things.clear();
        }
        let seen = things.entry(thing.to_owned()).or_default();
        let age = |seen: &Seen| now.saturating_duration_since(seen.at);
        seen.retain(|seen| age(seen) < KEPT && seen.counts.len() == counts.len());
        if seen.back().is_none_or(|last| age(last) >= APART) {
            seen.push_back(Seen { at: now, counts: counts.to_vec() });
        }
        let point = |seen: &Seen| (-age(seen).as_secs_f64(), seen.counts.clone());
        Course(seen.iter().map(point).collect())
    }
}

impl Course {
    /// The increase of a counter per second over the last 10 seconds; `None` with fewer than two
    /// samples in that time.
    pub(super) fn rate(&self, which: usize) -> Option<f64> {
        let (now, _) = self.0.last()?;
        let recent = self.intervals(which).filter(|it| now - it.from <= RECENT_SECONDS);
        let (increase, seconds) =
            recent.fold((0.0, 0.0), |sum, it| (sum.0 + it.increase, sum.1 + it.to - it.from));
        (seconds > 0.0).then(|| increase / seconds)
    }

    /// A count over time.
    pub(super) fn values(&self, which: usize) -> Vec<(f64, f64)> {
        self.0.iter().map(|(at, counts)| (*at, counts[which])).collect()
    }

    /// How fast it grew over time.
    pub(super) fn rates(&self, which: usize) -> Vec<(f64, f64)> {
        self.intervals(which).map(|it| (it.to, it.increase / (it.to - it.from))).collect()
    }

    /// Omits intervals in which the counter decreased. An object was deleted or a node lagged, so
    /// the real increase is unknown.
    fn intervals(&self, which: usize) -> impl Iterator<Item = Interval> {
        self.0.windows(2).filter_map(move |pair| {
            let [(from, before), (to, after)] = pair else { return None };
            let increase = after[which] - before[which];
            (increase >= 0.0 && to > from).then_some(Interval { from: *from, to: *to, increase })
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
        let (history, begin) =
            (History::default(), resilience::Clock::now(&resilience::SystemClock));
        let note =
            |seconds, count| history.note("jobs", begin + Duration::from_secs(seconds), &[count]);
        assert_eq!(note(0, 100.0).rate(0), None);
        assert_eq!(note(2, 300.0).rate(0), Some(100.0));
        assert_eq!(note(100, 300.0).rate(0), None, "what was long ago says nothing of now");
        assert_eq!(note(102, 290.0).rate(0), None);
        let course = note(104, 330.0);
        assert_eq!(course.rate(0), Some(20.0));
        assert_eq!(course.rates(0).len(), 3);
        assert_eq!(note(3_000, 40.0).values(0).len(), 1, "old points are forgotten");
    }

    #[test]
    fn looks_at_the_same_moment_are_one() {
        let (history, now) = (History::default(), resilience::Clock::now(&resilience::SystemClock));
        history.note("jobs", now, &[1.0]);
        assert_eq!(history.note("jobs", now, &[2.0]).values(0).len(), 1);
    }
}
