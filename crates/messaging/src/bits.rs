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
    /// The highest word, which may be empty. Numbers grow and are soon removed, so most sets fit in
    /// this word and do not allocate.
    last: Word,
}

/// The members of a set among 64 consecutive numbers.
#[derive(Clone, Copy, Debug, Default)]
struct Word {
    /// The first of the numbers, divided by 64.
    key: u64,
    bits: u64,
}

impl Bits {
    /// Adds a number. Returns false if it was already present.
    pub fn insert(&mut self, number: u64) -> bool {
        let (key, bit) = key_and_bit(number);
        if key > self.last.key {
            let previous = std::mem::replace(&mut self.last, Word { key, bits: 0 });
            if previous.bits != 0 {
                self.words.insert(previous.key, previous.bits);
            }
        }
        let word = if key == self.last.key {
            &mut self.last.bits
        } else {
            self.words.entry(key).or_default()
        };
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
    }

    /// Removes a number. Returns false if it was absent.
    pub fn remove(&mut self, number: u64) -> bool {
        let (key, bit) = key_and_bit(number);
        if key == self.last.key {
            let was_present = self.last.bits & bit != 0;
            self.last.bits &= !bit;
            return was_present;
        }
        let Some(word) = self.words.get_mut(&key) else { return false };
        let was_present = *word & bit != 0;
        *word &= !bit;
        if *word == 0 {
            self.words.remove(&key);
        }
        was_present
    }

    /// Returns true if the set contains `number`.
    #[must_use]
    pub fn contains(&self, number: u64) -> bool {
        let (key, bit) = key_and_bit(number);
        let word = if key == self.last.key { Some(&self.last.bits) } else { self.words.get(&key) };
        word.is_some_and(|word| word & bit != 0)
    }

    /// Returns the lowest number.
    #[must_use]
    pub fn first(&self) -> Option<u64> {
        let lowest = match self.words.first_key_value() {
            Some((&key, &bits)) => Word { key, bits },
            None => self.last,
        };
        lowest.numbers().next()
    }

    /// Returns true if the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.words.is_empty() && self.last.bits == 0
    }

    /// Iterates over the numbers in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u64> + '_ {
        self.words().flat_map(Word::numbers)
    }

    /// Returns the numbers as ascending, non-adjacent ranges.
    #[must_use]
    pub fn ranges(&self) -> Vec<RangeInclusive<u64>> {
        let mut ranges: Vec<RangeInclusive<u64>> = Vec::new();
        for run in self.words().flat_map(Word::runs) {
            match ranges.last_mut() {
                // The run continues one at the end of the previous word.
                Some(range) if *range.end() + 1 == *run.start() => {
                    *range = *range.start()..=*run.end()
                }
                _ => ranges.push(run),
            }
        }
        ranges
    }

    fn words(&self) -> impl Iterator<Item = Word> + '_ {
        self.words.iter().map(|(&key, &bits)| Word { key, bits }).chain([self.last])
    }
}

/// Returns the key of the word that holds `number`, and the mask of its bit in that word.
const fn key_and_bit(number: u64) -> (u64, u64) {
    (number / 64, 1 << (number % 64))
}

impl Word {
    /// Iterates over the numbers whose bits are set.
    fn numbers(self) -> impl Iterator<Item = u64> {
        let mut remaining = self.bits;
        std::iter::from_fn(move || {
            if remaining == 0 {
                return None;
            }
            let position = remaining.trailing_zeros();
            // Clears the lowest set bit.
            remaining &= remaining - 1;
            Some(self.number_at(position))
        })
    }

    /// Iterates over the runs of consecutive numbers.
    fn runs(self) -> impl Iterator<Item = RangeInclusive<u64>> {
        let mut position = 0;
        std::iter::from_fn(move || {
            let remaining = self.bits.checked_shr(position)?;
            if remaining == 0 {
                return None;
            }
            let first = position + remaining.trailing_zeros();
            let len = (self.bits >> first).trailing_ones();
            position = first + len;
            Some(self.number_at(first)..=self.number_at(position - 1))
        })
    }

    fn number_at(self, position: u32) -> u64 {
        self.key * 64 + u64::from(position)
    }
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
            let mut bits = Bits::default();
            let mut model = BTreeSet::new();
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
        assert_eq!(bits.ranges(), [RangeInclusive::new(60, 299)]);
    }
}
