//! A bitset of hash slots, with a text form.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::{SLOTS, Slot};

const WORDS: usize = SLOTS as usize / 64;

/// A set of slots. Its text form lists numbers and ranges: `0-511,700`.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SlotSet([u64; WORDS]);

/// Error for a malformed slot list.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "slots must be a comma-separated list of numbers and ranges from 0 to 1023, such as 0-511,700"
)]
pub struct InvalidSlots;

impl SlotSet {
    /// Every slot.
    pub const ALL: Self = Self([u64::MAX; WORDS]);

    const fn word_and_bit(slot: Slot) -> (usize, u64) {
        (slot.0 as usize / 64, 1 << (slot.0 % 64))
    }

    /// Adds a slot.
    pub const fn insert(&mut self, slot: Slot) {
        let (word, bit) = Self::word_and_bit(slot);
        self.0[word] |= bit;
    }

    /// Returns true if `slot` is in the set.
    #[must_use]
    pub const fn contains(&self, slot: Slot) -> bool {
        let (word, bit) = Self::word_and_bit(slot);
        self.0[word] & bit != 0
    }

    /// Returns true if the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the number of slots.
    #[must_use]
    pub fn len(&self) -> u32 {
        self.0.iter().map(|word| word.count_ones()).sum()
    }

    fn combine(&self, other: &Self, join: fn(u64, u64) -> u64) -> Self {
        Self(std::array::from_fn(|word| join(self.0[word], other.0[word])))
    }

    /// Returns the slots that are in either set.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        self.combine(other, |own, others| own | others)
    }

    /// Returns the slots that are in both sets.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        self.combine(other, |own, others| own & others)
    }

    /// Returns the slots that are not in `other`.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        self.combine(other, |own, others| own & !others)
    }

    /// Returns true if this set is a superset of `other`.
    #[must_use]
    pub fn has_all(&self, other: &Self) -> bool {
        other.without(self).is_empty()
    }

    /// Iterates in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = Slot> + '_ {
        Slot::all().filter(|slot| self.contains(*slot))
    }
}

impl FromIterator<Slot> for SlotSet {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> Self {
        let mut set = Self::default();
        for slot in slots {
            set.insert(slot);
        }
        set
    }
}

impl fmt::Display for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        let mut slots = self.iter().peekable();
        while let Some(first) = slots.next() {
            let mut last = first;
            while let Some(next) = slots.next_if(|next| next.0 == last.0 + 1) {
                last = next;
            }
            write!(f, "{separator}{}", first.0)?;
            if first < last {
                write!(f, "-{}", last.0)?;
            }
            separator = ",";
        }
        Ok(())
    }
}

impl fmt::Debug for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{self}]")
    }
}

impl FromStr for SlotSet {
    type Err = InvalidSlots;

    fn from_str(text: &str) -> Result<Self, InvalidSlots> {
        let slot = |number: &str| {
            let number = number.trim();
            let is_plain = number.bytes().all(|byte| byte.is_ascii_digit());
            // `parse` alone would accept a sign.
            if !is_plain {
                return Err(InvalidSlots);
            }
            number.parse().ok().and_then(Slot::new).ok_or(InvalidSlots)
        };
        let mut set = Self::default();
        if text.is_empty() {
            return Ok(set);
        }
        for part in text.split(',') {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let first = slot(first)?;
            let last = slot(last)?;
            if last < first {
                return Err(InvalidSlots);
            }
            for number in first.0..=last.0 {
                set.insert(Slot(number));
            }
        }
        Ok(set)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_form_round_trips() {
        for text in ["", "0", "0-1023", "1-2,4,63-64,1023"] {
            assert_eq!(text.parse::<SlotSet>().unwrap().to_string(), text);
        }
        assert_eq!("0-1023".parse(), Ok(SlotSet::ALL));
        assert_eq!("3, 1-2".parse::<SlotSet>().unwrap().to_string(), "1-3");
        for bad in ["1024", "2-1", "a", "1,", "+1", "-", "1-2-3"] {
            assert_eq!(bad.parse::<SlotSet>(), Err(InvalidSlots), "{bad}");
        }
    }

    #[test]
    fn union_intersection_and_difference_are_correct() {
        let set = |text: &str| text.parse::<SlotSet>().unwrap();
        let left = set("0-99");
        let right = set("50-149");
        assert_eq!(left.union(&right), set("0-149"));
        assert_eq!(left.intersection(&right), set("50-99"));
        assert_eq!(left.without(&right), set("0-49"));
        assert!(left.has_all(&set("7")) && !left.has_all(&right));
        assert_eq!((left.len(), SlotSet::ALL.len()), (100, u32::from(SLOTS)));
    }
}
