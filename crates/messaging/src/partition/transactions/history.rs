//! Earlier values of the last stable offset.
//!
//! A reader that starts at `latest` while a partition is down can resolve its position only afterwards.
//! The transactions that were open at its start may have committed by then, and it must not skip them.

use super::Transactions;
use crate::ids::{Millis, Offset};
use crate::partition::Partition;

/// Maximum number of [`Sample`]s. Beyond it, two are merged, which lowers some results.
const MAX_SAMPLES: usize = 64;
/// The resolution at which the distance of two samples is compared with their age.
const DISTANCE_SCALE: u64 = 1_024;

/// Lower bounds on the last stable offset in the past. They are not replicated.
#[derive(Clone, Debug, Default)]
pub(in crate::partition) struct StableHistory {
    /// Oldest first.
    samples: Vec<Sample>,
}

/// The last stable offset before the end of a transaction.
#[derive(Clone, Copy, Debug)]
struct Sample {
    ended_ms: Millis,
    stable_end: Offset,
}

impl StableHistory {
    /// Records that a transaction ends at `now`, before which the last stable offset was `stable_end`.
    pub(super) fn record(&mut self, now: Millis, stable_end: Offset) {
        if self.samples.last().is_some_and(|last| last.ended_ms >= now) {
            return;
        }
        self.samples.push(Sample { ended_ms: now, stable_end });
        if self.samples.len() > MAX_SAMPLES {
            self.merge_closest(now);
        }
    }

    /// Merges the two samples that are closest relative to their age, so that recent times and the ends
    /// of outages stay exact.
    fn merge_closest(&mut self, now: Millis) {
        let samples = &mut self.samples;
        let relative_distance = |later: &usize| {
            let earlier_ms = samples[later - 1].ended_ms;
            let distance_ms = samples[*later].ended_ms - earlier_ms;
            distance_ms.saturating_mul(DISTANCE_SCALE) / (now - earlier_ms)
        };
        if let Some(later) = (1..samples.len()).min_by_key(relative_distance) {
            let removed = samples.remove(later);
            samples[later - 1].ended_ms = removed.ended_ms;
        }
    }

    fn first_since(&self, time: Millis) -> Option<Offset> {
        let sample = self.samples.iter().find(|sample| sample.ended_ms >= time)?;
        Some(sample.stable_end)
    }
}

impl Transactions {
    fn last_ended_ms(&self) -> Option<Millis> {
        self.ended_by_time.get_max().map(|(ended_ms, _)| *ended_ms)
    }
}

impl Partition {
    /// Returns an offset at or below the first record of every transaction that is open, or that has ended
    /// at or after the cluster time `time`. Replicas can return different offsets.
    #[must_use]
    pub fn first_unstable_since(&self, time: Millis) -> Offset {
        self.stable_history.first_since(time).unwrap_or_else(|| self.stable_end())
    }

    /// Starts the history after a restore. A snapshot does not store where its ended transactions began.
    pub(in crate::partition) fn reset_stable_history(&mut self) {
        self.stable_history = StableHistory::default();
        if let Some(ended_ms) = self.transactions().and_then(Transactions::last_ended_ms) {
            self.stable_history.record(ended_ms, Offset(0));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_samples_never_skip_transaction_and_keep_outage_exact() {
        const OUTAGE: std::ops::Range<u64> = 5_000..15_000;
        let mut history = StableHistory::default();
        // A transaction ends in each millisecond, and its first offset equals that time.
        for now in (0..OUTAGE.start).chain(OUTAGE.end..20_000) {
            history.record(now, Offset(now));
            assert!(history.samples.len() <= MAX_SAMPLES);
        }
        for time in 0..20_000 {
            let exact = Offset(if OUTAGE.contains(&time) { OUTAGE.end } else { time });
            let found = history.first_since(time).unwrap();
            assert!(found <= exact, "{time}");
            assert!(found == exact || !OUTAGE.contains(&time), "{time}");
        }
        assert_eq!(history.first_since(19_999), Some(Offset(19_999)));
        assert_eq!(history.first_since(20_000), None);
    }
}
