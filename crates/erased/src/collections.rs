//! Sorting and collecting without another copy of the stable sort.

use std::cmp::Ordering;

/// Stable sorts that share one copy of the algorithm.
pub trait SortErased<T> {
    /// Like [`slice::sort_by`].
    fn sort_erased_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Like [`slice::sort_by_key`].
    fn sort_erased_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.sort_erased_by(|left, right| key(left).cmp(&key(right)));
    }

    /// Like [`slice::sort`].
    fn sort_erased(&mut self)
    where
        T: Ord,
    {
        self.sort_erased_by(T::cmp);
    }
}

impl<T> SortErased<T> for [T] {
    fn sort_erased_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let sources = sorted_indexes(self.len(), &mut |a, b| compare(&self[a], &self[b]));
        permute(sources, &mut |a, b| self.swap(a, b));
    }
}

#[inline(never)]
fn sorted_indexes(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    if len < 2 {
        return Vec::new();
    }
    let mut indexes: Vec<usize> = (0..len).collect();
    indexes.sort_by(|left, right| compare(*left, *right));
    indexes
}

/// Moves the element at `sources[index]` to `index`, one cycle of the permutation at a time.
#[inline(never)]
fn permute(mut sources: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..sources.len() {
        let mut index = start;
        loop {
            let source = std::mem::replace(&mut sources[index], index);
            if source == start || source == index {
                break;
            }
            swap(index, source);
            index = source;
        }
    }
}

/// A replacement for `collect` into a `BTreeMap` or `BTreeSet`, which sorts the items first.
pub trait InsertEach: Iterator + Sized {
    /// Inserts the items into an empty collection. Of two entries with one key, a map keeps the
    /// later value.
    fn insert_each<C: Default + Extend<Self::Item>>(self) -> C {
        let mut collection = C::default();
        collection.extend(self);
        collection
    }
}

impl<I: Iterator> InsertEach for I {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn sort_equals_stable_sort_of_standard_library(keys in prop::collection::vec(0..8_u8, 0..200)) {
            let mut actual: Vec<(usize, u8)> = keys.into_iter().enumerate().collect();
            let mut expected = actual.clone();
            actual.sort_erased_by_key(|(_, key)| *key);
            expected.sort_by_key(|(_, key)| *key);
            prop_assert_eq!(actual, expected);
        }

        #[test]
        fn inserted_map_equals_collected_map(entries in prop::collection::vec((0..8_u8, any::<u8>()), 0..50)) {
            let actual: BTreeMap<u8, u8> = entries.iter().copied().insert_each();
            let expected: BTreeMap<u8, u8> = entries.into_iter().collect();
            prop_assert_eq!(actual, expected);
        }
    }
}
