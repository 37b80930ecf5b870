//! A seeded random number generator.

use std::ops::Range;

use rand::{Rng as _, RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha12Rng;

/// A deterministic random number generator: the same seed yields the same sequence.
#[derive(Clone, Debug)]
pub struct Rng {
    inner: ChaCha12Rng,
}

impl Rng {
    /// Creates a generator from `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { inner: ChaCha12Rng::seed_from_u64(seed) }
    }

    /// Derives an independent generator, so that an extra draw in one component does not shift the
    /// sequences of the others.
    #[must_use]
    pub fn fork(&mut self) -> Self {
        Self::new(self.next_u64())
    }

    /// Returns a uniformly random number.
    pub fn next_u64(&mut self) -> u64 {
        self.inner.next_u64()
    }

    /// Returns a number in `range`, which must not be empty.
    pub fn range(&mut self, range: Range<u64>) -> u64 {
        self.inner.random_range(range)
    }

    /// Returns an index below `len`, which must not be 0.
    pub fn index(&mut self, len: usize) -> usize {
        self.inner.random_range(0..len)
    }

    /// Returns true with probability `numerator / denominator`.
    pub fn chance(&mut self, numerator: u32, denominator: u32) -> bool {
        self.inner.random_ratio(numerator, denominator)
    }

    /// Returns a random element, or `None` if the slice is empty.
    pub fn pick<'a, T>(&mut self, from: &'a [T]) -> Option<&'a T> {
        if from.is_empty() { None } else { Some(&from[self.index(from.len())]) }
    }

    /// Returns a copy of a random element of `from`, which must not be empty.
    pub fn one_of<T: Clone>(&mut self, from: &[T]) -> T {
        from[self.index(from.len())].clone()
    }

    /// Keeps each item with probability 1/2. Swarm testing uses this to choose a run's faults.
    pub fn subset<T>(&mut self, items: impl IntoIterator<Item = T>) -> Vec<T> {
        items.into_iter().filter(|_| self.chance(1, 2)).collect()
    }

    /// Picks an item with a probability proportional to its weight. Returns `None`, without a draw,
    /// if the total weight is 0.
    pub fn weighted<T: Clone>(&mut self, items: &[(T, u32)]) -> Option<T> {
        let total = items.iter().map(|(_, weight)| u64::from(*weight)).sum();
        let target = (total > 0).then(|| self.range(0..total))?;
        let mut sum = 0;
        items.iter().find_map(|(item, weight)| {
            sum += u64::from(*weight);
            (sum > target).then(|| item.clone())
        })
    }

    /// Returns a number in `-max..=max`. `max` must not be negative.
    pub fn around_zero(&mut self, max: i64) -> i64 {
        self.range(0..2 * max.cast_unsigned() + 1).cast_signed() - max
    }

    /// Shuffles `items` uniformly (Fisher-Yates).
    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            items.swap(last, self.index(last + 1));
        }
    }

    /// Returns `len` random bytes.
    pub fn bytes(&mut self, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        self.inner.fill_bytes(&mut bytes);
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_seed_yields_same_sequence() {
        let draw = |seed| {
            let mut rng = Rng::new(seed);
            let mut fork = rng.fork();
            (rng.next_u64(), rng.range(0..1_000_000), fork.bytes(8), rng.chance(1, 2))
        };
        assert_eq!(draw(7), draw(7));
        assert_ne!(draw(7), draw(8));
    }

    #[test]
    fn shuffle_is_permutation() {
        let mut items: Vec<u32> = (0..100).collect();
        Rng::new(1).shuffle(&mut items);
        assert_ne!(items, (0..100).collect::<Vec<_>>());
        items.sort_unstable();
        assert_eq!(items, (0..100).collect::<Vec<_>>());
    }
}
