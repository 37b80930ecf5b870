//! Estimates the distribution of the keys' ranks by reservoir sampling (Vitter's algorithm R).

const SAMPLES_MAX: usize = 4096;

/// The ranks of the keys that survive a cycle of the scan.
#[derive(Default)]
pub(super) struct RankSample {
    current: Vec<u64>,
    seen: usize,
    /// The sorted sample of the previous cycle.
    previous: Vec<u64>,
}

impl RankSample {
    pub(super) fn add(&mut self, rank: u64) {
        self.seen += 1;
        if self.current.len() < SAMPLES_MAX {
            self.current.push(rank);
            return;
        }
        let position: usize = rand::random_range(0..self.seen);
        if let Some(replaced) = self.current.get_mut(position) {
            *replaced = rank;
        }
    }

    pub(super) fn finish_cycle(&mut self) {
        self.previous = std::mem::take(&mut self.current);
        self.previous.sort_unstable();
        self.seen = 0;
    }

    /// Returns a percentile, below 100, of the previous cycle.
    pub(super) fn percentile(&self, percent: u64) -> Option<u64> {
        self.previous.get(self.previous.len() * percent as usize / 100).copied()
    }
}
