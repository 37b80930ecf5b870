//! Sets of slots.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::{SLOTS, Slot};

const WORDS: usize = SLOTS as usize / 64;

/// Some of the slots. Written `0-511,700`.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SlotSet([u64; WORDS]);

/// Not a list of slots.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "slots must be a comma-separated list of numbers and ranges from 0 to 1023, such as 0-511,700"
)]
pub struct InvalidSlots;

impl SlotSet {
    /// Every slot.
    pub const ALL: Self = Self([u64::MAX; WORDS]);

    const fn place(slot: Slot) -> (usize, u64) {
        (slot.0 as usize / 64, 1 << (slot.0 % 64))
    }

    /// Adds one.
    pub const fn insert(&mut self, slot: Slot) {
        let (word, bit) = Self::place(slot);
        self.0[word] |= bit;
    }

    /// Whether it is one of them.
    #[must_use]
    pub const fn contains(&self, slot: Slot) -> bool {
        let (word, bit) = Self::place(slot);
        self.0[word] & bit != 0
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// How many there are.
    #[must_use]
    pub fn len(&self) -> u32 {
        self.0.iter().map(|word| word.count_ones()).sum()
    }

    fn with(&self, other: &Self, join: fn(u64, u64) -> u64) -> Self {
        Self(std::array::from_fn(|word| join(self.0[word], other.0[word])))
    }

    /// Those of either.
    #[must_use]
    pub fn and(&self, other: &Self) -> Self {
        self.with(other, |own, others| own | others)
    }

    /// Those of both.
    #[must_use]
    pub fn common(&self, other: &Self) -> Self {
        self.with(other, |own, others| own & others)
    }

    /// Those that `other` does not have.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        self.with(other, |own, others| own & !others)
    }

    /// Whether all of `other` are among them.
    #[must_use]
    pub fn has_all(&self, other: &Self) -> bool {
        other.without(self).is_empty()
    }

    /// In order.
    pub fn iter(&self) -> impl Iterator<Item = Slot> + '_ {
        Slot::all().filter(|slot| self.contains(*slot))
    }
}

impl FromIterator<Slot> for SlotSet {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> Self {
        let mut set = Self::default();
        slots.into_iter().for_each(|slot| set.insert(slot));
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
            number.parse().ok().filter(|_| is_plain).and_then(Slot::new).ok_or(InvalidSlots)
        };
        let mut set = Self::default();
        for part in text.split(',').filter(|_| !text.is_empty()) {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let (first, last) = (slot(first)?, slot(last)?);
            if last < first {
                return Err(InvalidSlots);
            }
            (first.0..=last.0).for_each(|number| set.insert(Slot(number)));
        }
        Ok(set)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_reads_what_it_writes() {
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
    fn sets_are_joined_and_cut() {
        let set = |text: &str| text.parse::<SlotSet>().unwrap();
        let (left, right) = (set("0-99"), set("50-149"));
        assert_eq!(left.and(&right), set("0-149"));
        assert_eq!(left.common(&right), set("50-99"));
        assert_eq!(left.without(&right), set("0-49"));
        assert!(left.has_all(&set("7")) && !left.has_all(&right));
        assert_eq!((left.len(), SlotSet::ALL.len()), (100, u32::from(SLOTS)));
    }
}
