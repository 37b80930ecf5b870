//! A range set of integers, such as settled offsets or live log indexes.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use consensus::Index;
use rangemap::RangeInclusiveSet;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A set of integers, stored as disjoint, non-adjacent ranges.
///
/// Snapshots store it as a map from the first to the last number of each range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ranges(RangeInclusiveSet<u64>);

impl Ranges {
    /// Adds `first..=last`. Returns the count of numbers that were not in the set.
    pub fn insert(&mut self, first: u64, last: u64) -> u64 {
        debug_assert!(first <= last, "a range must not be empty");
        let present = self.count(first, last);
        self.0.insert(first..=last);
        last - first + 1 - present
    }

    /// Returns true if the set contains `number`.
    #[must_use]
    pub fn contains(&self, number: u64) -> bool {
        self.0.contains(&number)
    }

    /// Returns true if the set overlaps `first..=last`.
    #[must_use]
    pub fn meets(&self, first: u64, last: u64) -> bool {
        self.0.overlaps(&(first..=last))
    }

    /// Iterates over the parts of `first..=last` that are in the set.
    pub(crate) fn within(
        &self,
        first: u64,
        last: u64,
    ) -> impl Iterator<Item = RangeInclusive<u64>> + '_ {
        let overlapping = self.0.overlapping(first..=last);
        overlapping.map(move |range| first.max(*range.start())..=last.min(*range.end()))
    }

    /// Returns the lowest number at or above `number` that is not in the set.
    #[must_use]
    pub fn first_gap(&self, number: u64) -> u64 {
        self.0.get(&number).map_or(number, |range| range.end() + 1)
    }

    /// Removes `first..=last`.
    pub fn remove(&mut self, first: u64, last: u64) {
        self.0.remove(first..=last);
    }

    /// Removes all numbers below `number`, and returns their count.
    pub fn remove_below(&mut self, number: u64) -> u64 {
        if self.0.first().is_none_or(|range| *range.start() >= number) {
            return 0;
        }
        let removed = self.count(0, number - 1);
        self.remove(0, number - 1);
        removed
    }

    /// Returns the number of ranges.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns true if the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the ranges in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = RangeInclusive<u64>> + '_ {
        self.0.iter().cloned()
    }

    fn count(&self, first: u64, last: u64) -> u64 {
        self.within(first, last).map(|part| part.end() - part.start() + 1).sum()
    }
}

/// Sorts ranges of log indexes, and merges those that overlap or touch.
pub(crate) fn merged(mut ranges: Vec<RangeInclusive<Index>>) -> Vec<RangeInclusive<Index>> {
    ranges.sort_by_key(|range| *range.start());
    ranges.dedup_by(|next, merged| {
        let touches = next.start().0 <= merged.end().0.saturating_add(1);
        if touches {
            *merged = *merged.start()..=*merged.end().max(next.end());
        }
        touches
    });
    ranges
}

impl Serialize for Ranges {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter().map(RangeInclusive::into_inner))
    }
}

impl<'de> Deserialize<'de> for Ranges {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bounds = BTreeMap::<u64, u64>::deserialize(deserializer)?;
        Ok(Self(bounds.into_iter().map(|(first, last)| first..=last).collect()))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn ranges_match_btree_set(
            inserts in proptest::collection::vec((0_u64..60, 0_u64..8), 0..40),
            cut in 0_u64..70,
            (hole, wide) in (0_u64..70, 0_u64..20),
        ) {
            let mut ranges = Ranges::default();
            let mut model = BTreeSet::new();
            for (first, more) in inserts {
                let fresh = (first..=first + more).filter(|n| model.insert(*n)).count();
                prop_assert_eq!(ranges.insert(first, first + more), fresh as u64);
            }
            let below = model.range(..cut).count() as u64;
            prop_assert_eq!(ranges.remove_below(cut), below);
            model = model.split_off(&cut);
            ranges.remove(hole, hole + wide);
            model.retain(|n| !(hole..=hole + wide).contains(n));
            for n in 0..80 {
                prop_assert_eq!(ranges.contains(n), model.contains(&n));
                let meets = model.range(n..=n + wide).next().is_some();
                prop_assert_eq!(ranges.meets(n, n + wide), meets);
                let gap = (n..).find(|m| !model.contains(m)).unwrap();
                prop_assert_eq!(ranges.first_gap(n), gap);
            }
            let all: Vec<_> = ranges.iter().flatten().collect();
            prop_assert_eq!(all, model.into_iter().collect::<Vec<_>>());
            let bounds: Vec<_> = ranges.iter().collect();
            prop_assert!(bounds.windows(2).all(|w| w[0].end() + 1 < *w[1].start()));
        }
    }

    #[test]
    fn encoding_is_map_from_first_to_last() {
        let mut ranges = Ranges::default();
        for (first, last) in [(300, 300), (1, 2), (3, 5)] {
            ranges.insert(first, last);
        }
        let stored = [2, 1, 5, 0xac, 2, 0xac, 2];
        assert_eq!(postcard::to_stdvec(&ranges).unwrap(), stored);
        assert_eq!(postcard::from_bytes::<Ranges>(&stored).unwrap(), ranges);
        assert_eq!(format!("{ranges:?}"), "Ranges({1..=5, 300..=300})");
    }

    #[test]
    fn bounds_of_u64_do_not_overflow() {
        const MAX: u64 = u64::MAX;
        let mut ranges = Ranges::default();
        assert_eq!((ranges.insert(MAX, MAX), ranges.insert(MAX - 2, MAX)), (1, 2));
        assert_eq!((ranges.insert(MAX, MAX), ranges.insert(0, 0)), (0, 1));
        assert_eq!((ranges.remove_below(0), ranges.remove_below(MAX)), (0, 3));
        assert!(ranges.iter().eq(std::iter::once(MAX..=MAX)) && ranges.meets(0, MAX));
        ranges.remove(0, MAX);
        assert!(ranges.is_empty());
    }
}
