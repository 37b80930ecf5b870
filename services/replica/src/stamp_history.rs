//! Converts the stamps of reads and writes to ages, in bounded memory.

use std::time::{Duration, Instant};

const SAMPLES_MAX: usize = 4096;
/// Thinning leaves gaps of a sample's age divided by this. Ten years then take 2,400 samples.
const PRECISION: u32 = 128;

struct Sample {
    stamp: u64,
    at: Instant,
}

#[derive(Default)]
pub(crate) struct StampHistory {
    oldest_first: Vec<Sample>,
}

impl StampHistory {
    pub(crate) fn push(&mut self, stamp: u64, now: Instant) {
        // A rollback of the log lowers the stamp.
        self.oldest_first.truncate(self.first_after(stamp));
        if self.oldest_first.len() >= SAMPLES_MAX {
            self.oldest_first
                .dedup_by(|next, kept| next.at - kept.at <= (now - next.at) / PRECISION);
        }
        self.oldest_first.push(Sample { stamp, at: now });
    }

    /// Returns a lower bound of the time between `stamp` and the latest sample.
    pub(crate) fn age(&self, stamp: u64) -> Duration {
        match &self.oldest_first[self.first_after(stamp)..] {
            [first, .., latest] => latest.at - first.at,
            _ => Duration::ZERO,
        }
    }

    fn first_after(&self, stamp: u64) -> usize {
        self.oldest_first.partition_point(|sample| sample.stamp <= stamp)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thinned_history_is_bounded_and_never_overstates_age() {
        #[expect(clippy::disallowed_methods, reason = "an instant has no other constructor")]
        let start = Instant::now();
        let mut history = StampHistory::default();
        for second in 0..=100_000 {
            history.push(second, start + Duration::from_secs(second));
        }
        assert!(history.oldest_first.len() <= SAMPLES_MAX);
        for age in [100, 5000, 90_000] {
            let found = history.age(100_000 - age).as_secs();
            assert!((age * 97 / 100..=age).contains(&found), "{age}: {found}");
        }
    }
}
