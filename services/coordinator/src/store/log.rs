//! Index of the changes by revision, from which watches read.
//!
//! Revisions are consecutive except for the [`Gaps`] that restores leave, so the index is a
//! persistent vector. It needs a third of the memory of a map.

use std::sync::Arc;

use imbl::Vector;

use super::footprint;
use super::gaps::Gaps;
use super::ids::Revision;
use super::mvcc::Record;
use super::records::Records;

#[derive(Clone, Debug)]
pub(super) struct Log {
    /// The revision of the first element of `changes`, if there is one.
    first: Revision,
    changes: Vector<Records>,
    pub(super) gaps: Gaps,
    /// The estimated memory of the lists in `changes`.
    lists_bytes: u64,
}

impl Log {
    pub(super) fn new() -> Self {
        Self {
            first: Revision::FIRST,
            changes: Vector::new(),
            gaps: Gaps::default(),
            lists_bytes: 0,
        }
    }

    /// Creates a log with an empty element for each revision from `first` to `last`, inclusive.
    pub(super) fn spanning(first: Revision, last: Revision, gaps: Gaps) -> Self {
        let ordinals = gaps.ordinal(first)..=gaps.ordinal(last);
        let first = gaps.revision(*ordinals.start());
        Self { first, changes: ordinals.map(|_| Records::None).collect(), gaps, lists_bytes: 0 }
    }

    /// Appends the changes of the next revision.
    pub(super) fn push(&mut self, revision: Revision, changes: Records) {
        if self.changes.is_empty() {
            self.first = revision;
        }
        debug_assert_eq!(self.position(revision), Some(self.changes.len()));
        self.lists_bytes += footprint::list(&changes);
        self.changes.push_back(changes);
    }

    /// Adds a change from a snapshot, unless its revision is outside the log.
    pub(super) fn insert(&mut self, record: Arc<Record>) {
        let changes = self.position(record.mod_revision).and_then(|at| self.changes.get_mut(at));
        if let Some(changes) = changes {
            self.lists_bytes -= footprint::list(changes);
            changes.insert_in_order(record);
            self.lists_bytes += footprint::list(changes);
        }
    }

    /// Returns the changes of `from` and all later revisions.
    pub(super) fn since(&self, from: Revision) -> impl Iterator<Item = (Revision, &Records)> {
        let from = from.max(self.first);
        let len = self.changes.len();
        let skipped = self.position(from).map_or(len, |at| at.min(len));
        let changes = self.changes.focus().narrow(skipped..).into_iter();
        let ordinals = self.gaps.ordinal(from)..;
        changes.zip(ordinals).map(|(changes, ordinal)| (self.gaps.revision(ordinal), changes))
    }

    /// Removes the changes before `revision`.
    pub(super) fn drop_before(&mut self, revision: Revision) {
        while self.first < revision
            && let Some(changes) = self.changes.pop_front()
        {
            self.lists_bytes -= footprint::list(&changes);
            self.first = self.gaps.next(self.first);
        }
    }

    /// The estimated memory of the log, without the records.
    pub(super) fn heap_bytes(&self) -> u64 {
        self.changes.len() as u64 * footprint::REVISION_BYTES + self.lists_bytes
    }

    fn position(&self, revision: Revision) -> Option<usize> {
        let distance = self.gaps.ordinal(revision).checked_sub(self.gaps.ordinal(self.first))?;
        usize::try_from(distance).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::super::ids::LeaseId;
    use super::*;

    fn record(revision: u64, order: u32) -> Arc<Record> {
        let mod_revision = Revision(revision);
        Arc::new(Record {
            key: "k".into(),
            value: "v".into(),
            create_revision: mod_revision,
            mod_revision,
            version: 1,
            lease: LeaseId::NONE,
            order,
        })
    }

    fn changes(revision: u64) -> Records {
        let mut changes = Records::default();
        changes.push(record(revision, 0));
        changes
    }

    fn since(log: &Log, from: u64) -> Vec<u64> {
        let check = |(revision, changes): (Revision, &Records)| {
            assert!(changes.iter().all(|record| record.mod_revision == revision));
            revision.0
        };
        log.since(Revision(from)).map(check).collect()
    }

    #[test]
    fn since_starts_at_any_revision() {
        let mut log = Log::new();
        assert!(since(&log, 0).is_empty());
        (2..=200).for_each(|revision| log.push(Revision(revision), changes(revision)));
        for from in [0, 1, 2, 77, 200, 201, u64::MAX] {
            assert!(since(&log, from).into_iter().eq(from.max(2)..=200), "{from}");
        }
        log.drop_before(Revision(150));
        assert!(since(&log, 0).into_iter().eq(150..=200));
    }

    #[test]
    fn emptied_log_resumes_at_any_revision() {
        let mut log = Log::new();
        log.push(Revision(2), changes(2));
        log.drop_before(Revision(1_000));
        assert!(since(&log, 0).is_empty());
        log.push(Revision(1_001), changes(1_001));
        assert_eq!(since(&log, 3), [1_001]);
    }

    #[test]
    fn insert_accepts_changes_in_any_order() {
        let mut log = Log::spanning(Revision(5), Revision(7), Gaps::default());
        for (revision, order) in [(7, 0), (5, 1), (4, 0), (5, 0), (6, 0), (8, 0)] {
            log.insert(record(revision, order));
        }
        assert_eq!(since(&log, 0), [5, 6, 7]);
        let (_, five) = log.since(Revision(5)).next().unwrap();
        assert!(five.iter().map(|record| record.order).eq(0..2));
        log.push(Revision(8), changes(8));
        assert_eq!(since(&log, 7), [7, 8]);
    }
}
