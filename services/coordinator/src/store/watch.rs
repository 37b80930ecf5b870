//! Reads watch events from the MVCC history.
//!
//! The store keeps no state per watcher. A watcher remembers its next revision and reads the events
//! since then from a clone, so a slow watcher uses no memory, loses no events and blocks no writer.
//! If a compaction overtakes it, it gets [`HistoryCompacted`].

use std::sync::Arc;

use super::ids::{KeyRange, Revision};
use super::mvcc::{Mvcc, Record};

/// Revisions scanned per read, so that a lagging watcher does not starve the others.
const MAX_SCANNED_REVISIONS: usize = 4096;
/// The size that an event counts towards [`BatchLimit::split_bytes`] besides its key and values.
const EVENT_BYTES: usize = 128;

/// Selects the events of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchFilter {
    pub range: KeyRange,
    pub puts: bool,
    pub deletes: bool,
    /// If true, each event includes the previous record.
    pub previous: bool,
}

/// One change of a watched key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub record: Arc<Record>,
    /// The record at the preceding revision, if the filter requests it and it is not compacted.
    pub previous: Option<Arc<Record>>,
}

/// Events of whole revisions, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    pub events: Vec<Event>,
    /// The revision at which the next read starts.
    pub next: Revision,
    /// The total length of the keys and values, including previous values.
    pub bytes: usize,
}

impl Batch {
    const fn ending_with_revision(self) -> (Self, Position) {
        let next = Position::start_of(self.next);
        (self, next)
    }
}

/// The next change that a watcher reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) revision: Revision,
    /// The index among the changes of the revision.
    change: usize,
}

impl Position {
    pub(crate) const fn start_of(revision: Revision) -> Self {
        Self { revision, change: 0 }
    }

    /// Moves forward to the start of `revision`, unless the position is already there or beyond.
    pub(crate) fn skip_to(&mut self, revision: Revision) {
        if revision > self.revision {
            *self = Self::start_of(revision);
        }
    }

    /// Returns true if only a part of the revision has been read.
    pub(crate) const fn is_inside_revision(self) -> bool {
        self.change > 0
    }
}

/// The size limits of a batch of events.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchLimit {
    /// The batch ends with the revision that reaches this many bytes of keys and values.
    pub(crate) bytes: usize,
    /// A revision whose events exceed this size is split, since it may delete millions of keys.
    pub(crate) split_bytes: usize,
}

/// The error for a watch whose history is compacted. The client must read the keys again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the requested history was compacted, or lost in a restore; read the keys again, or watch from \
     revision {oldest}"
)]
pub struct HistoryCompacted {
    /// The oldest revision at which a watch can start.
    pub oldest: Revision,
}

impl Mvcc {
    /// Reads events from revision `from` on, until `max_bytes` are exceeded or history ends. A
    /// revision is never split.
    pub fn events(
        &self,
        from: Revision,
        filter: &WatchFilter,
        max_bytes: usize,
    ) -> Result<Batch, HistoryCompacted> {
        let limit = BatchLimit { bytes: max_bytes, split_bytes: usize::MAX };
        self.events_at(Position::start_of(from), filter, limit).map(|(batch, _)| batch)
    }

    /// As [`events`](Self::events), and also returns where the next batch starts. A batch that
    /// ends inside a revision has events of only that revision, and more of them follow.
    pub(crate) fn events_at(
        &self,
        from: Position,
        filter: &WatchFilter,
        limit: BatchLimit,
    ) -> Result<(Batch, Position), HistoryCompacted> {
        self.check_watch(from.revision)?;
        let mut batch = Batch { events: Vec::new(), next: from.revision, bytes: 0 };
        let mut log = self.log.since(from.revision);
        let mut skipped = from.change;
        for (revision, changes) in log.by_ref().take(MAX_SCANNED_REVISIONS) {
            let earlier_events = batch.events.len();
            let earlier_bytes = batch.bytes;
            let changes = (skipped..).zip(changes.iter_from(skipped));
            for (change, record) in changes.filter(|(_, record)| filter.matches(record)) {
                let events = batch.events.len() - earlier_events;
                if batch.bytes - earlier_bytes + events * EVENT_BYTES > limit.split_bytes {
                    if earlier_events == 0 {
                        batch.next = revision;
                        return Ok((batch, Position { revision, change }));
                    }
                    batch.events.truncate(earlier_events);
                    batch.bytes = earlier_bytes;
                    return Ok(batch.ending_with_revision());
                }
                let previous = if filter.previous { self.before(record) } else { None };
                batch.bytes += record.key.len() + record.value.len();
                batch.bytes += previous.as_ref().map_or(0, |previous| previous.value.len());
                batch.events.push(Event { record: Arc::clone(record), previous });
            }
            batch.next = revision.next();
            let is_resumed = std::mem::take(&mut skipped) > 0;
            let overhead = batch.events.len() * EVENT_BYTES;
            if is_resumed || batch.bytes >= limit.bytes || overhead > limit.split_bytes {
                return Ok(batch.ending_with_revision());
            }
        }
        if log.next().is_none() {
            // A revision can have no changes: the first one, or one that a restore has bumped.
            batch.next = batch.next.max(self.revision.next());
        }
        Ok(batch.ending_with_revision())
    }

    /// Checks that a watch can start at `from`. It cannot if that history is compacted, or if the
    /// client has seen revisions that a restore lost.
    pub(crate) fn check_watch(&self, from: Revision) -> Result<(), HistoryCompacted> {
        // The compacted revision may itself lie in a gap.
        let seen = Revision(from.max(self.compacted).0.saturating_sub(1));
        let lost = self.log.gaps.lost(seen, self.revision);
        let compacted = (from < self.compacted).then_some(self.compacted);
        lost.max(compacted).map_or(Ok(()), |oldest| Err(HistoryCompacted { oldest }))
    }

    /// Returns the first change of `revision`, unless it is compacted.
    pub(crate) fn first_change(&self, revision: Revision) -> Option<&Arc<Record>> {
        let (found, changes) = self.log.since(revision).next()?;
        if found == revision { changes.first() } else { None }
    }

    fn before(&self, record: &Record) -> Option<Arc<Record>> {
        let before = Revision(record.mod_revision.0 - 1);
        // As in etcd, a key that is deleted and created in one revision has no previous record.
        if before < self.compacted || record.create_revision == record.mod_revision {
            return None;
        }
        self.get_at(&record.key, before).cloned()
    }
}

impl WatchFilter {
    fn matches(&self, record: &Record) -> bool {
        let kind = if record.is_delete() { self.deletes } else { self.puts };
        kind && self.range.contains(&record.key)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::ids::LeaseId;
    use super::*;

    fn filter(range: KeyRange) -> WatchFilter {
        WatchFilter { range, puts: true, deletes: true, previous: true }
    }

    /// Revision 2: a=1 and b=1 together. 3: a=2. 4: both deleted.
    fn sample() -> Mvcc {
        let mut mvcc = Mvcc::default();
        let mut writer = mvcc.write();
        writer.put(b"b", Bytes::from("1"), LeaseId::NONE);
        writer.put(b"a", Bytes::from("1"), LeaseId::NONE);
        writer.finish();
        let mut writer = mvcc.write();
        writer.put(b"a", Bytes::from("2"), LeaseId::NONE);
        writer.finish();
        let mut writer = mvcc.write();
        writer.delete(&KeyRange::all());
        writer.finish();
        mvcc
    }

    fn names(batch: &Batch) -> Vec<(u64, &str)> {
        let name = |event: &Event| event.record.mod_revision.0;
        batch
            .events
            .iter()
            .map(|event| (name(event), str::from_utf8(&event.record.key).unwrap()))
            .collect()
    }

    #[test]
    fn events_keep_transaction_order() {
        let batch = sample().events(Revision(1), &filter(KeyRange::all()), usize::MAX).unwrap();
        assert_eq!(names(&batch), [(2, "b"), (2, "a"), (3, "a"), (4, "a"), (4, "b")]);
        assert_eq!(batch.next, Revision(5));
    }

    #[test]
    fn full_batch_ends_at_revision_boundary() {
        let mvcc = sample();
        let batch = mvcc.events(Revision(2), &filter(KeyRange::all()), 1).unwrap();
        assert_eq!(names(&batch), [(2, "b"), (2, "a")]);
        let batch = mvcc.events(batch.next, &filter(KeyRange::all()), 1).unwrap();
        assert_eq!(names(&batch), [(3, "a")]);
    }

    #[test]
    fn large_revision_is_read_in_parts_that_hold_no_other_revision() {
        let mvcc = sample();
        let all = filter(KeyRange::all());
        let limit = BatchLimit { bytes: usize::MAX, split_bytes: EVENT_BYTES };
        let mut next = Position::start_of(Revision(1));
        for (expected, is_inside) in [
            ((2, "b"), true),
            ((2, "a"), false),
            ((3, "a"), false),
            ((4, "a"), true),
            ((4, "b"), false),
        ] {
            let (batch, end) = mvcc.events_at(next, &all, limit).unwrap();
            assert_eq!((names(&batch), end.is_inside_revision()), (vec![expected], is_inside));
            next = end;
        }
        assert_eq!(next, Position::start_of(Revision(5)));
    }

    #[test]
    fn previous_value_comes_from_preceding_revision() {
        let batch = sample().events(Revision(3), &filter(KeyRange::One("a".into())), 100).unwrap();
        let previous: Vec<_> = batch
            .events
            .iter()
            .map(|event| event.previous.as_ref().unwrap().value.clone())
            .collect();
        assert_eq!(previous, ["1", "2"]);
    }

    #[test]
    fn filter_drops_only_excluded_event_type() {
        let puts = WatchFilter { deletes: false, ..filter(KeyRange::all()) };
        assert_eq!(sample().events(Revision(3), &puts, 100).unwrap().events.len(), 1);
        let deletes = WatchFilter { puts: false, ..filter(KeyRange::all()) };
        assert_eq!(sample().events(Revision(1), &deletes, 100).unwrap().events.len(), 2);
    }

    #[test]
    fn watch_from_compacted_revision_sees_its_delete() {
        let mut mvcc = sample();
        mvcc.compact(Revision(4)).unwrap();
        let batch = mvcc.events(Revision(4), &filter(KeyRange::all()), 100).unwrap();
        assert_eq!(names(&batch), [(4, "a"), (4, "b")]);
        assert_eq!(
            mvcc.events(Revision(3), &filter(KeyRange::all()), 100),
            Err(HistoryCompacted { oldest: Revision(4) })
        );
    }

    #[test]
    fn revisions_without_changes_are_skipped() {
        let all = filter(KeyRange::all());
        let nothing = Batch { events: vec![], next: Revision(2), bytes: 0 };
        assert_eq!(Mvcc::default().events(Revision(1), &all, 100), Ok(nothing));
        let mut jumped = sample();
        jumped.revision = Revision(1000);
        let batch = jumped.events(Revision(5), &all, 100).unwrap();
        assert_eq!((batch.events.len(), batch.next), (0, Revision(1001)));
        let full = jumped.events(Revision(4), &all, 1).unwrap();
        assert_eq!(full.next, Revision(5), "a full batch must resume at the next revision");
    }

    #[test]
    fn watch_from_future_revision_keeps_its_position() {
        let batch = sample().events(Revision(9), &filter(KeyRange::all()), 100).unwrap();
        assert_eq!(batch, Batch { events: vec![], next: Revision(9), bytes: 0 });
    }
}
