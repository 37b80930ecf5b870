//! A set of keys that is built from key ranges.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use super::ids::KeyRange;

/// The union of key ranges. Insertion and lookup take logarithmic time.
#[derive(Debug, Default)]
pub(super) struct RangeSet<'a> {
    /// The ranges by their start. None of them contains another, so their ends ascend too.
    ranges: BTreeMap<&'a [u8], &'a KeyRange>,
}

impl<'a> RangeSet<'a> {
    pub(super) fn insert(&mut self, range: &'a KeyRange) {
        let start = &range.start()[..];
        if range.is_empty() || self.floor(start).is_some_and(|outer| ends_within(range, outer)) {
            return;
        }
        while let Some((&next, inner)) =
            self.ranges.range::<[u8], _>((Excluded(start), Unbounded)).next()
            && ends_within(inner, range)
        {
            self.ranges.remove(next);
        }
        self.ranges.insert(start, range);
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.floor(key).is_some_and(|range| range.contains(key))
    }

    /// Returns the ranges whose union is the set.
    pub(super) fn into_ranges(self) -> impl Iterator<Item = &'a KeyRange> {
        self.ranges.into_values()
    }

    /// Returns the last range that starts at or before `key`.
    fn floor(&self, key: &[u8]) -> Option<&'a KeyRange> {
        let mut preceding = self.ranges.range::<[u8], _>((Unbounded, Included(key)));
        preceding.next_back().map(|(_, range)| *range)
    }
}

/// Returns true if `outer`, which starts no later than `inner`, contains all of it.
fn ends_within(inner: &KeyRange, outer: &KeyRange) -> bool {
    match (inner, outer) {
        (KeyRange::One(key), _) => outer.contains(key),
        (_, KeyRange::From(_)) => true,
        (KeyRange::Between { end, .. }, KeyRange::Between { end: limit, .. }) => end <= limit,
        (KeyRange::Between { .. } | KeyRange::From(_), _) => false,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    fn key() -> impl Strategy<Value = Bytes> {
        proptest::collection::vec(0_u8..3, 1..3).prop_map(Bytes::from)
    }

    fn range() -> impl Strategy<Value = KeyRange> {
        prop_oneof![
            3 => key().prop_map(KeyRange::One),
            1 => key().prop_map(KeyRange::From),
            6 => (key(), key()).prop_map(|(start, end)| KeyRange::Between { start, end }),
        ]
    }

    proptest! {
        #[test]
        fn set_contains_exactly_keys_of_its_ranges(
            ranges in proptest::collection::vec(range(), 0..8),
            samples in proptest::collection::vec(key(), 12),
        ) {
            let mut set = RangeSet::default();
            ranges.iter().for_each(|range| set.insert(range));
            for key in samples {
                let expected = ranges.iter().any(|range| range.contains(&key));
                prop_assert_eq!(set.contains(&key), expected);
            }
        }
    }
}
