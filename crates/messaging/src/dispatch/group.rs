//! FIFO message groups: the ordered ids of each group.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

#[derive(Clone, Debug, Default)]
pub(super) struct Groups(BTreeMap<u64, BTreeSet<u64>>);

/// The effect of an insertion on the head of its group.
pub(super) struct Insertion {
    /// The new message is the first of its group.
    pub(super) first: bool,
    /// The previous head, if the new message replaced it.
    pub(super) overtaken: Option<u64>,
}

impl Groups {
    pub(super) fn insert(&mut self, group: u64, id: u64) -> Insertion {
        let ids = self.0.entry(group).or_default();
        let previous_head = ids.first().copied();
        ids.insert(id);
        let first = previous_head.is_none_or(|previous_head| id < previous_head);
        let overtaken = if first { previous_head } else { None };
        Insertion { first, overtaken }
    }

    pub(super) fn is_first(&self, group: u64, id: u64) -> bool {
        self.0.get(&group).is_some_and(|ids| ids.first() == Some(&id))
    }

    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    pub(super) fn len(&self, group: u64) -> usize {
        self.0.get(&group).map_or(0, BTreeSet::len)
    }

    pub(super) fn last(&self, group: u64) -> Option<u64> {
        self.0.get(&group)?.last().copied()
    }

    pub(super) fn first(&self, group: u64) -> Option<u64> {
        self.0.get(&group)?.first().copied()
    }

    /// Returns the predecessor of `id` in `group`.
    pub(super) fn before(&self, group: u64, id: u64) -> Option<u64> {
        self.0.get(&group)?.range(..id).next_back().copied()
    }

    /// Returns the successor of `id` in `group`.
    pub(super) fn after(&self, group: u64, id: u64) -> Option<u64> {
        let later = (Bound::Excluded(id), Bound::Unbounded);
        self.0.get(&group)?.range(later).next().copied()
    }

    /// Removes a message. Returns the new head if the head changed.
    pub(super) fn remove(&mut self, group: u64, id: u64) -> Option<u64> {
        let ids = self.0.get_mut(&group)?;
        let was_first = ids.first() == Some(&id);
        ids.remove(&id);
        let first = ids.first().copied();
        if first.is_none() {
            self.0.remove(&group);
        }
        if was_first { first } else { None }
    }
}
