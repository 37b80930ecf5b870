//! A compact list of records: the changes of one key or of one revision.
//!
//! A store has millions of these lists, and most have one element, which is stored inline as a
//! pointer. Longer lists use a persistent vector, whose clones share their data.
//!
//! Cloning a list allocates nothing. While a reader holds a clone of the store, a write copies a
//! whole node of the key index, and with it the lists of all neighboring keys.

use std::cmp::Ordering::Less;
use std::sync::Arc;

use imbl::Vector;

use super::ids::Revision;
use super::mvcc::Record;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Records {
    #[default]
    None,
    One(Arc<Record>),
    Many(Arc<Vector<Arc<Record>>>),
}

impl Records {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::None => 0,
            Self::One(_) => 1,
            Self::Many(records) => records.len(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        matches!(self, Self::None)
    }

    pub(super) fn get(&self, at: usize) -> Option<&Arc<Record>> {
        match self {
            Self::One(record) if at == 0 => Some(record),
            Self::Many(records) => records.get(at),
            Self::None | Self::One(_) => None,
        }
    }

    pub(super) fn first(&self) -> Option<&Arc<Record>> {
        self.get(0)
    }

    pub(super) fn last(&self) -> Option<&Arc<Record>> {
        self.get(self.len().checked_sub(1)?)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<Record>> {
        let (one, many) = match self {
            Self::None => (None, None),
            Self::One(record) => (Some(record), None),
            Self::Many(records) => (None, Some(records)),
        };
        one.into_iter().chain(many.into_iter().flat_map(|records| records.iter()))
    }

    /// The records from index `start` on.
    pub(super) fn iter_from(&self, start: usize) -> impl Iterator<Item = &Arc<Record>> {
        (start..self.len()).filter_map(|at| self.get(at))
    }

    pub(super) fn push(&mut self, record: Arc<Record>) {
        *self = match std::mem::take(self) {
            Self::None => Self::One(record),
            Self::One(first) => Self::Many(Arc::new(Vector::from_iter([first, record]))),
            Self::Many(mut records) => {
                Arc::make_mut(&mut records).push_back(record);
                Self::Many(records)
            }
        };
    }

    /// Inserts a change of one revision, sorted by [`Record::order`]. A revision may have millions.
    pub(super) fn insert_in_order(&mut self, record: Arc<Record>) {
        match self {
            Self::Many(records) => {
                Arc::make_mut(records).insert_ord_by_key(record, |other| other.order);
            }
            Self::One(first) if record.order < first.order => {
                let last = std::mem::replace(first, record);
                self.push(last);
            }
            Self::None | Self::One(_) => self.push(record),
        }
    }

    pub(super) fn pop_first(&mut self) -> Option<Arc<Record>> {
        let (first, rest) = match std::mem::take(self) {
            Self::None => (None, Self::None),
            Self::One(record) => (Some(record), Self::None),
            Self::Many(mut shared) => {
                let records = Arc::make_mut(&mut shared);
                let first = records.pop_front();
                let rest = match records.len() {
                    1 => records.pop_front().map_or(Self::None, Self::One),
                    _ => Self::Many(shared),
                };
                (first, rest)
            }
        };
        *self = rest;
        first
    }

    /// Returns the record that precedes `change`, in the history of one key.
    pub(super) fn before(&self, change: &Record) -> Option<&Arc<Record>> {
        let Self::Many(records) = self else { return None };
        let position = |record: &Record| (record.mod_revision, record.order);
        let at = records.binary_search_by_key(&position(change), |record| position(record)).ok()?;
        records.get(at.checked_sub(1)?)
    }

    /// Returns the last record at or before `revision`, in the history of one key.
    pub(super) fn at(&self, revision: Revision) -> Option<&Arc<Record>> {
        match self {
            Self::None => None,
            Self::One(record) => (record.mod_revision <= revision).then_some(record),
            Self::Many(records) => {
                // No record compares equal, so the search ends after all changes of `revision`.
                let (Ok(after) | Err(after)) = records
                    .binary_search_by(|record| record.mod_revision.cmp(&revision).then(Less));
                records.get(after.checked_sub(1)?)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::ids::LeaseId;
    use super::*;

    fn record(revision: u64) -> Arc<Record> {
        Arc::new(Record {
            key: "a".into(),
            value: "1".into(),
            create_revision: Revision(1),
            mod_revision: Revision(revision),
            version: 1,
            lease: LeaseId::NONE,
            order: 0,
        })
    }

    proptest! {
        /// Each step pushes a record or pops the first one.
        #[test]
        fn records_match_vec_model(steps in proptest::collection::vec(any::<bool>(), 0..40)) {
            let mut records = Records::default();
            let mut model = Vec::new();
            for (revision, push) in (1..).zip(steps) {
                if push {
                    records.push(record(2 * revision));
                    model.push(2 * revision);
                } else {
                    let first = records.pop_first().map(|record| record.mod_revision.0);
                    prop_assert_eq!(first, (!model.is_empty()).then(|| model.remove(0)));
                }
                let all: Vec<u64> = records.iter().map(|record| record.mod_revision.0).collect();
                prop_assert_eq!(&all, &model);
                prop_assert_eq!((records.len(), records.is_empty()), (model.len(), model.is_empty()));
                let number = |record: Option<&Arc<Record>>| Some(record?.mod_revision.0);
                prop_assert_eq!(number(records.first()), model.first().copied());
                prop_assert_eq!(number(records.last()), model.last().copied());
                for at in 0..2 * revision + 2 {
                    let expected = model.iter().rev().find(|stored| **stored <= at).copied();
                    prop_assert_eq!(number(records.at(Revision(at))), expected);
                }
            }
        }
    }

    #[test]
    fn insert_in_order_sorts_changes_of_revision() {
        for orders in [[3, 1, 2, 4], [1, 2, 3, 4], [4, 3, 2, 1]] {
            let mut records = Records::default();
            for order in orders {
                records.insert_in_order(Arc::new(Record { order, ..(*record(1)).clone() }));
            }
            let all: Vec<u32> = records.iter().map(|record| record.order).collect();
            assert_eq!(all, [1, 2, 3, 4]);
        }
    }

    #[test]
    fn clone_is_unaffected_by_changes_of_original() {
        let changes: [fn(&mut Records); 3] = [
            |records| records.push(record(4)),
            |records| records.insert_in_order(record(4)),
            |records| drop(records.pop_first()),
        ];
        for change in changes {
            let mut records = Records::default();
            (1..=3).for_each(|revision| records.push(record(revision)));
            let clone = records.clone();
            change(&mut records);
            assert_ne!(records.len(), 3);
            assert!(clone.iter().map(|record| record.mod_revision.0).eq(1..=3));
        }
    }

    #[test]
    fn list_takes_two_words() {
        assert_eq!(size_of::<Records>(), 16);
    }
}
