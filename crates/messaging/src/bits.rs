//! A sparse bitset for clustered integers, such as message ids and log indexes.
//!
//! A million neighboring numbers take about 400 KiB in any pattern. A range set would need up to 40
//! times as much when every other number is missing.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// A set of integers, stored as 64-bit words.
#[derive(Clone, Debug, Default)]
pub struct Bits {
    /// Non-zero words, keyed by `number / 64`.
    words: BTreeMap<u64, u64>,
    /// The key and value of the highest word, which may be 0. Numbers grow and are soon removed, so
    /// most sets fit in this word and do not allocate.
    last: (u64, u64),
}

impl Bits {
    /// Adds a number. Returns false if it was already present.
    pub fn insert(&mut self, number: u64) -> bool {
        let (at, bit) = split(number);
        if self.last.0 < at {
            let (at, word) = std::mem::replace(&mut self.last, (at, 0));
            if word != 0 {
                self.words.insert(at, word);
            }
        }
        let word =
            if self.last.0 == at { &mut self.last.1 } else { self.words.entry(at).or_default() };
        let new = *word & bit == 0;
        *word |= bit;
        new
    }

    /// Removes a number. Returns false if it was absent.
    pub fn remove(&mut self, number: u64) -> bool {
        let (at, bit) = split(number);
        if self.last.0 == at {
            let was_present = self.last.1 & bit != 0;
            self.last.1 &= !bit;
            return was_present;
        }
        let Some(word) = self.words.get_mut(&at) else { return false };
        let was_present = *word & bit != 0;
        *word &= !bit;
        if *word == 0 {
            self.words.remove(&at);
        }
        was_present
    }

    /// Returns true if the set contains `number`.
    #[must_use]
    pub fn contains(&self, number: u64) -> bool {
        let (at, bit) = split(number);
        let word = if self.last.0 == at { Some(&self.last.1) } else { self.words.get(&at) };
        word.is_some_and(|word| word & bit != 0)
    }

    /// Returns the lowest number.
    #[must_use]
    pub fn first(&self) -> Option<u64> {
        let (at, word) = self.words.first_key_value().map_or(self.last, |(at, word)| (*at, *word));
        (word != 0).then(|| at * 64 + u64::from(word.trailing_zeros()))
    }

    /// Returns true if the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.words.is_empty() && self.last.1 == 0
    }

    /// Iterates over the numbers in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u64> + '_ {
        self.words().flat_map(|(at, word)| ones(at * 64, word))
    }

    /// Returns the numbers as ascending, non-adjacent ranges.
    #[must_use]
    pub fn ranges(&self) -> Vec<RangeInclusive<u64>> {
        let mut ranges: Vec<RangeInclusive<u64>> = Vec::new();
        for (at, word) in self.words() {
            for (first, last) in runs(at * 64, word) {
                match ranges.last_mut() {
                    Some(range) if *range.end() + 1 == first => *range = *range.start()..=last,
                    _ => ranges.push(first..=last),
                }
            }
        }
        ranges
    }

    fn words(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.words.iter().map(|(at, word)| (*at, *word)).chain([self.last])
    }
}

const fn split(number: u64) -> (u64, u64) {
    (number / 64, 1 << (number % 64))
}

/// Iterates over the numbers whose bits are set in `word`.
fn ones(base: u64, mut word: u64) -> impl Iterator<Item = u64> {
    std::iter::from_fn(move || {
        let bit = (word != 0).then(|| word.trailing_zeros())?;
        word &= word - 1;
        Some(base + u64::from(bit))
    })
}

/// Iterates over the first and last number of each run of set bits.
fn runs(base: u64, word: u64) -> impl Iterator<Item = (u64, u64)> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let rest = word.checked_shr(at)?;
        let first = (rest != 0).then(|| at + rest.trailing_zeros())?;
        let len = (!(word >> first)).trailing_zeros().min(64 - first);
        at = first + len;
        Some((base + u64::from(first), base + u64::from(at) - 1))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn bitset_matches_btree_set(
            steps in proptest::collection::vec((any::<bool>(), 0_u64..300), 0..400),
        ) {
            let (mut bits, mut model) = (Bits::default(), BTreeSet::new());
            for (add, number) in steps {
                if add {
                    prop_assert_eq!(bits.insert(number), model.insert(number));
                } else {
                    prop_assert_eq!(bits.remove(number), model.remove(&number));
                }
                prop_assert_eq!(bits.first(), model.first().copied());
                prop_assert_eq!(bits.is_empty(), model.is_empty());
                prop_assert_eq!(bits.contains(number), add);
            }
            prop_assert_eq!(bits.iter().collect::<Vec<_>>(), Vec::from_iter(model.clone()));
            let ranges = bits.ranges();
            prop_assert!(ranges.windows(2).all(|two| two[0].end() + 1 < *two[1].start()));
            prop_assert_eq!(ranges.into_iter().flatten().collect::<Vec<_>>(), Vec::from_iter(model));
        }
    }

    #[test]
    fn full_words_merge_into_one_range() {
        let mut bits = Bits::default();
        for number in 60..300 {
            bits.insert(number);
        }
        assert_eq!(bits.ranges(), [60..=299]);
    }
}
