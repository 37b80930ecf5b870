//! Samples of the log's length over time, which convert a replica's index into lag in milliseconds
//! and bytes.

use std::collections::VecDeque;
use std::sync::Arc;

use mutex::Mutex;
use replication::Index;

/// Maximum number of samples. With downsampling, they cover years.
const SAMPLES_MAX: usize = 512;
/// Samples that are closer than this are merged.
const RESOLUTION_MS: u64 = 5;
/// Older samples are merged if their distance is below their age divided by this.
const AGE_DIVISOR: u64 = 16;

/// The length of the log at one time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LagSample {
    pub(crate) index: Index,
    pub(crate) at_ms: u64,
    pub(crate) bytes: u64,
}

/// The age and size of the entries that a replica lacks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lag {
    pub(crate) ms: u64,
    pub(crate) bytes: u64,
}

/// The samples, written by the driver. Clones share them.
#[derive(Clone)]
pub(crate) struct LagHistory(Arc<Mutex<Samples>>);

impl LagHistory {
    pub(crate) fn new(head: Index, bytes: u64) -> Self {
        let samples = Samples([LagSample { index: head, at_ms: 0, bytes }].into());
        Self(Arc::new(Mutex::new(samples)))
    }

    pub(crate) fn add(&self, sample: LagSample) {
        self.0.lock().add(sample);
    }

    /// Returns the lag of a node whose log ends at `durable`, or `None` if that predates the
    /// samples.
    pub(crate) fn lag(&self, durable: Index, now_ms: u64) -> Option<Lag> {
        let Samples(samples) = &*self.0.lock();
        let after = samples.partition_point(|sample| sample.index <= durable);
        let base = samples.get(after.checked_sub(1)?)?;
        let ms = samples.get(after).map_or(0, |sample| now_ms.saturating_sub(sample.at_ms));
        Some(Lag { ms, bytes: samples.back()?.bytes - base.bytes })
    }
}

/// Samples in log order. The first marks the start of this process's observation.
struct Samples(VecDeque<LagSample>);

impl Samples {
    fn add(&mut self, sample: LagSample) {
        // Drop the samples of truncated entries.
        while self.0.back().is_some_and(|last| self.0.len() > 1 && sample.index <= last.index) {
            self.0.pop_back();
        }
        self.push_or_merge(sample, RESOLUTION_MS);
        if self.0.len() > SAMPLES_MAX {
            self.downsample(sample.at_ms);
        }
    }

    /// Merges `sample` into the last one if that is less than `within_ms` older. The merged sample
    /// keeps the older time, because lag is the age of the oldest missing entry.
    fn push_or_merge(&mut self, sample: LagSample, within_ms: u64) {
        let is_first = self.0.len() == 1;
        match self.0.back_mut() {
            Some(last) if !is_first && sample.at_ms < last.at_ms + within_ms => {
                *last = LagSample { at_ms: last.at_ms, ..sample };
            }
            _ => self.0.push_back(sample),
        }
    }

    /// Lowers the resolution of old samples: a lag of an hour needs no millisecond precision.
    fn downsample(&mut self, now_ms: u64) {
        for sample in std::mem::take(&mut self.0) {
            let age_ms = self.0.back().map_or(0, |last| now_ms.saturating_sub(last.at_ms));
            self.push_or_merge(sample, (age_ms / AGE_DIVISOR).max(RESOLUTION_MS));
        }
        while self.0.len() > SAMPLES_MAX {
            self.0.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Entries 11, 12, … of 10 bytes, one every `every_ms`.
    fn lag_history(count: u64, every_ms: u64) -> (LagHistory, u64) {
        let lag_history = LagHistory::new(Index(10), 1000);
        let entry =
            |i| LagSample { index: Index(10 + i), at_ms: i * every_ms, bytes: 1000 + 10 * i };
        for i in 1..=count {
            lag_history.add(entry(i));
        }
        assert!(lag_history.0.lock().0.len() <= SAMPLES_MAX);
        (lag_history, count * every_ms)
    }

    #[test]
    fn lag_is_age_of_oldest_missing_entry() {
        for every_ms in [1, 7, 1000] {
            let (lag_history, now_ms) = lag_history(200_000, every_ms);
            for behind in [0, 1, 100, 10_000, 199_999, 200_000] {
                let durable = Index(200_010 - behind);
                let true_ms = if behind == 0 { 0 } else { (behind - 1) * every_ms };
                let lag = lag_history.lag(durable, now_ms).unwrap().ms;
                // A sample may have been merged more than once.
                let most = true_ms + true_ms * 2 / (AGE_DIVISOR - 2) + 2 * RESOLUTION_MS;
                assert!((true_ms..=most).contains(&lag), "{behind} of {every_ms} ms: {lag} ms");
            }
        }
    }

    #[test]
    fn lag_before_first_sample_is_unknown() {
        let (lag_history, now_ms) = lag_history(5, 100);
        assert_eq!(lag_history.lag(Index(9), now_ms), None);
        assert_eq!(lag_history.lag(Index(10), now_ms), Some(Lag { ms: 400, bytes: 50 }));
        assert_eq!(lag_history.lag(Index(12), now_ms), Some(Lag { ms: 200, bytes: 30 }));
        assert_eq!(lag_history.lag(Index(15), now_ms), Some(Lag::default()));
    }

    #[test]
    fn truncated_entries_do_not_count() {
        let lag_history = LagHistory::new(Index(0), 0);
        let entry = |index, at_ms| LagSample { index: Index(index), at_ms, bytes: 0 };
        for i in 1..=9 {
            lag_history.add(entry(i, i * 100));
        }
        lag_history.add(entry(4, 2000));
        let lag_ms = |durable| lag_history.lag(Index(durable), 2500).map(|lag| lag.ms);
        assert_eq!((lag_ms(3), lag_ms(4)), (Some(500), Some(0)));
    }
}
