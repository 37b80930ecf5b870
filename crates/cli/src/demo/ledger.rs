//! Idempotent counters in the replica service: a flight is counted once, however often it is
//! delivered.
//!
//! A carrier's value holds its sums and the numbers of the flights that they include. Both change
//! in one compare-and-set, so a redelivered flight finds its number already present.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A flight's number and its contribution to each sum.
#[derive(Clone, Debug)]
pub(crate) struct Item {
    pub(crate) number: u64,
    pub(crate) adds: Vec<(&'static str, i64)>,
}

/// Consecutive flight numbers, stored as `[first, last]`.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "[u64; 2]", into = "[u64; 2]")]
pub(crate) struct NumberRange {
    pub(crate) first: u64,
    pub(crate) last: u64,
}

impl From<[u64; 2]> for NumberRange {
    fn from([first, last]: [u64; 2]) -> Self {
        Self { first, last }
    }
}

impl From<NumberRange> for [u64; 2] {
    fn from(range: NumberRange) -> Self {
        [range.first, range.last]
    }
}

/// The stored value of one key.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Account {
    pub(crate) sums: BTreeMap<String, i64>,
    /// The numbers of the counted flights, as sorted, disjoint, inclusive ranges.
    pub(crate) counted: Vec<NumberRange>,
}

impl Account {
    /// Adds the items that are not counted yet.
    pub(crate) fn count(&mut self, items: &[Item]) {
        for item in items {
            if self.insert(item.number) {
                for &(sum, amount) in &item.adds {
                    *self.sums.entry(sum.to_owned()).or_default() += amount;
                }
            }
        }
    }

    /// Adds a number to the ranges. Returns false if it was already present.
    fn insert(&mut self, number: u64) -> bool {
        let at = self.counted.partition_point(|range| range.last < number);
        if self.counted.get(at).is_some_and(|range| range.first <= number) {
            return false;
        }
        let extends_previous =
            at.checked_sub(1).is_some_and(|before| self.counted[before].last + 1 == number);
        let extends_next = self.counted.get(at).is_some_and(|range| number + 1 == range.first);
        match (extends_previous, extends_next) {
            (true, true) => {
                self.counted[at - 1].last = self.counted[at].last;
                self.counted.remove(at);
            }
            (true, false) => self.counted[at - 1].last = number,
            (false, true) => self.counted[at].first = number,
            (false, false) => self.counted.insert(at, NumberRange { first: number, last: number }),
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(number: u64) -> Item {
        Item { number, adds: vec![("flights", 1)] }
    }

    #[test]
    fn duplicate_item_is_counted_once() {
        let mut account = Account::default();
        account.count(&[item(3), item(1), item(3)]);
        account.count(&[item(1)]);
        assert_eq!(account.sums["flights"], 2);
    }

    #[test]
    fn adjacent_numbers_merge_in_any_order() {
        let orders = [[0, 1, 2, 3], [3, 2, 1, 0], [0, 2, 1, 3], [3, 0, 2, 1]];
        for order in orders {
            let mut account = Account::default();
            account.count(&order.map(item));
            assert_eq!(account.counted, [NumberRange { first: 0, last: 3 }], "{order:?}");
        }
    }

    #[test]
    fn non_adjacent_numbers_stay_separate_ranges() {
        let mut account = Account::default();
        account.count(&[item(5), item(1), item(7)]);
        assert_eq!(serde_json::to_string(&account.counted).unwrap(), "[[1,1],[5,5],[7,7]]");
    }
}
