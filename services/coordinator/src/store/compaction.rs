//! Compaction: discards the history before a revision.
//!
//! After a compaction at revision C, every read at C or later and every watch from C or later
//! returns the same result as before. Every change at C is kept, for a watch that starts there. If
//! a key has none, its last change before C is kept, unless that is a tombstone.

use serde::{Deserialize, Serialize};

use super::footprint;
use super::ids::Revision;
use super::key_counts::KeyChange;
use super::mvcc::{Mvcc, RevisionError};

/// The result of a compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compacted {
    /// The current revision of the store.
    pub revision: Revision,
    /// The oldest revision that can still be read.
    pub compacted: Revision,
}

impl Mvcc {
    /// Drops history before `at`.
    pub fn compact(&mut self, at: Revision) -> Result<(), RevisionError> {
        if at > self.revision {
            return Err(RevisionError::Future { asked: at, newest: self.revision });
        }
        if at <= self.compacted {
            return Err(RevisionError::Compacted { oldest: self.compacted });
        }
        self.catalog.compacted_deletes.start(self.compacted, at);
        // Only keys that changed since the last compaction can have anything to drop.
        let log = self.log.clone();
        let changed = log.since(Revision::FIRST).take_while(|(revision, _)| *revision <= at);
        for record in changed.flat_map(|(_, changes)| changes.iter()) {
            self.trim(&record.key, at);
        }
        drop(log);
        self.log.drop_before(at);
        if self.log.gaps.drop_before(at, self.revision) {
            // The indexes of a lost history can no longer be recognized, so all must rise above them.
            self.catalog.compacted_deletes.clear();
        }
        self.catalog.compact(at);
        self.compacted = at;
        Ok(())
    }

    /// Returns the revision and estimated memory of each value that a compaction at `at` would
    /// discard.
    pub(crate) fn superseded(&self, at: Revision) -> impl Iterator<Item = (Revision, u64)> {
        let changed = self.log.since(Revision::FIRST).take_while(move |(of, _)| *of <= at);
        changed
            .flat_map(|(_, changes)| changes.iter())
            .filter_map(|change| self.keys.get(&*change.key)?.before(change))
            .filter(move |record| !record.is_delete() && record.mod_revision < at)
            .map(|record| (record.mod_revision, footprint::record(record)))
    }

    fn trim(&mut self, key: &[u8], at: Revision) {
        let Some(history) = self.keys.get_mut(key) else { return };
        let mut freed = 0;
        let mut last_dropped = Revision(0);
        self.heap_bytes -= footprint::history(key.len(), history);
        while let Some(first) = history.first() {
            let superseded = history.get(1).is_some_and(|next| next.mod_revision <= at);
            if first.mod_revision >= at || !(superseded || first.is_delete()) {
                break;
            }
            freed += first.cost();
            last_dropped = first.mod_revision;
            self.heap_bytes -= footprint::record(first);
            history.pop_first();
        }
        let empty = history.is_empty();
        self.bytes -= freed;
        self.heap_bytes += footprint::history(key.len(), history);
        if empty {
            self.keys.remove(key);
            self.catalog.compacted_deletes.insert(key, last_dropped);
            self.counts.update(&self.keys, key, KeyChange::COMPACTED);
        }
    }

    /// Returns the number of readable revisions before the current one.
    #[must_use]
    pub fn history_len(&self) -> u64 {
        let gaps = &self.log.gaps;
        gaps.ordinal(self.revision)
            .saturating_sub(gaps.ordinal(self.compacted.max(Revision::FIRST)))
    }

    /// Returns the revision that precedes the current one by `count` writes.
    pub(crate) fn revision_before(&self, count: u64) -> Revision {
        self.log.gaps.revision(self.log.gaps.ordinal(self.revision).saturating_sub(count))
    }

    /// Returns the revisions that divide a compaction at `at` into steps of `step` writes, without
    /// `at` itself. A compaction at a future revision is rejected, so it has no steps.
    pub(crate) fn compaction_steps(&self, at: Revision, step: usize) -> Vec<Revision> {
        if at > self.revision {
            return Vec::new();
        }
        let gaps = &self.log.gaps;
        let ordinals = gaps.ordinal(self.compacted)..gaps.ordinal(at);
        ordinals.step_by(step).skip(1).map(|ordinal| gaps.revision(ordinal)).collect()
    }

    /// Returns the number of retained changes, including tombstones.
    #[must_use]
    pub fn record_count(&self) -> usize {
        self.keys.iter().map(|(_, history)| history.len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::ids::{KeyRange, LeaseId};
    use super::*;

    fn put(mvcc: &mut Mvcc, key: &'static str, value: &'static str) {
        let mut writer = mvcc.write();
        writer.put(key.as_bytes(), Bytes::from(value), LeaseId::NONE);
        writer.finish();
    }

    fn delete(mvcc: &mut Mvcc, key: &'static str) {
        let mut writer = mvcc.write();
        writer.delete(&KeyRange::One(key.into()));
        writer.finish();
    }

    /// Revisions: 2 a=1, 3 a=2, 4 b=1, 5 a deleted, 6 b=2.
    fn sample() -> Mvcc {
        let mut mvcc = Mvcc::default();
        put(&mut mvcc, "a", "1");
        put(&mut mvcc, "a", "2");
        put(&mut mvcc, "b", "1");
        delete(&mut mvcc, "a");
        put(&mut mvcc, "b", "2");
        mvcc
    }

    #[test]
    fn compaction_preserves_reads_at_and_after_its_revision() {
        for at in 2..=6 {
            let before = sample();
            let mut after = sample();
            after.compact(Revision(at)).unwrap();
            for revision in at..=6 {
                for key in [b"a", b"b"] {
                    assert_eq!(
                        before.get_at(key, Revision(revision)),
                        after.get_at(key, Revision(revision)),
                        "compacted at {at}, read at {revision}"
                    );
                }
            }
            assert!(before.log.since(Revision(at)).eq(after.log.since(Revision::FIRST)));
        }
    }

    #[test]
    fn tombstone_is_removed_by_next_compaction() {
        let mut mvcc = sample();
        mvcc.compact(Revision(5)).unwrap();
        assert!(mvcc.keys.contains_key(&b"a"[..]), "a watch from 5 must see the deletion");
        mvcc.compact(Revision(6)).unwrap();
        assert!(!mvcc.keys.contains_key(&b"a"[..]));
        assert_eq!(mvcc.record_count(), 1);
        assert_eq!(mvcc.bytes(), mvcc.get(b"b").unwrap().cost());
    }

    #[test]
    fn compaction_rejects_future_and_compacted_revisions() {
        let mut mvcc = sample();
        assert!(matches!(mvcc.compact(Revision(7)), Err(RevisionError::Future { .. })));
        mvcc.compact(Revision(4)).unwrap();
        assert!(matches!(mvcc.compact(Revision(4)), Err(RevisionError::Compacted { .. })));
    }
}
