//! Multi-version concurrency control (MVCC): every change since the last compaction stays readable.
//!
//! Two persistent data structures index the same records: one by key, for reads at any revision,
//! and one by revision, for watches. Cloning both is O(1), so reads, watches and backups use clones
//! and never block a write.
//!
//! A key can change several times in one revision (see [`Overlaps`](super::Overlaps)). Watches see
//! each change, and reads see the last one.
//!
//! **Invariant:** the log holds every revision from the compacted one to the current one, except
//! those that a restore skipped (see [`Gaps`]).

use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::consul::Catalog;
use super::footprint;
use super::gaps::Gaps;
use super::ids::{KeyRange, LeaseId, Revision};
use super::key::Key;
use super::key_counts::{KeyChange, KeyCounts, KeyState};
use super::log::Log;
use super::records::Records;

/// The quota charge per record besides its key and value: map nodes, counters and pointers.
const RECORD_OVERHEAD_BYTES: u64 = 160;

/// One version of a key: a value or a tombstone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub key: Key,
    /// Empty in a tombstone.
    pub value: Bytes,
    /// The revision at which the key was last created. 0 in a tombstone.
    pub create_revision: Revision,
    pub mod_revision: Revision,
    /// The number of writes since the key was created, starting at 1. 0 in a tombstone.
    pub version: u64,
    pub lease: LeaseId,
    /// The index among the changes of its revision.
    pub order: u32,
}

impl Record {
    #[must_use]
    pub const fn is_delete(&self) -> bool {
        self.version == 0
    }

    pub(super) fn cost(&self) -> u64 {
        record_cost(self.key.len(), self.value.len())
    }
}

/// Returns the quota charge for a record with these lengths, in bytes.
pub(crate) const fn record_cost(key: usize, value: usize) -> u64 {
    key as u64 + value as u64 + RECORD_OVERHEAD_BYTES
}

/// The reason why a revision cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RevisionError {
    #[error(
        "the requested revision was compacted, or lost in a restore; read at {oldest} or later"
    )]
    Compacted { oldest: Revision },
    #[error("revision {asked} does not exist yet; the current revision is {newest}")]
    Future { asked: Revision, newest: Revision },
}

/// All changes of each key that can still be read, oldest first.
pub(super) type KeyMap = OrdMap<Key, Records>;

/// The keys and their history.
#[derive(Clone, Debug)]
pub struct Mvcc {
    pub(super) revision: Revision,
    /// 0 if the store was never compacted.
    pub(super) compacted: Revision,
    pub(super) keys: KeyMap,
    pub(super) counts: KeyCounts,
    pub(super) log: Log,
    pub(super) catalog: Catalog,
    pub(super) bytes: u64,
    /// The estimated memory of `keys` and its records.
    pub(super) heap_bytes: u64,
}

impl Default for Mvcc {
    fn default() -> Self {
        Self {
            revision: Revision::FIRST,
            compacted: Revision(0),
            keys: OrdMap::new(),
            counts: KeyCounts::default(),
            log: Log::new(),
            catalog: Catalog::default(),
            bytes: 0,
            heap_bytes: 0,
        }
    }
}

impl Mvcc {
    #[must_use]
    pub const fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the revision of the last compaction, or 0. Reads below it fail.
    #[must_use]
    pub const fn compacted(&self) -> Revision {
        self.compacted
    }

    /// Returns the number of keys that currently exist.
    #[must_use]
    pub const fn live_keys(&self) -> u64 {
        self.counts.live()
    }

    /// Returns the quota charge for all keys, values and history.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Fails if `revision` is compacted or in the future. `None` means the current revision.
    pub fn check_revision(&self, revision: Option<Revision>) -> Result<(), RevisionError> {
        match revision {
            Some(at) if at > self.revision => {
                Err(RevisionError::Future { asked: at, newest: self.revision })
            }
            Some(at) if at < self.compacted => {
                let lost = self.log.gaps.lost(self.compacted, self.revision);
                Err(RevisionError::Compacted { oldest: lost.unwrap_or(self.compacted) })
            }
            Some(at) => match self.log.gaps.lost(at, self.revision) {
                Some(oldest) => Err(RevisionError::Compacted { oldest }),
                None => Ok(()),
            },
            None => Ok(()),
        }
    }

    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<&Arc<Record>> {
        self.keys.get(key).and_then(|history| visible(history, None))
    }

    /// Returns the record of `key` at `revision`, which the caller has checked.
    #[must_use]
    pub fn get_at(&self, key: &[u8], revision: Revision) -> Option<&Arc<Record>> {
        self.keys.get(key).and_then(|history| visible(history, Some(revision)))
    }

    /// Returns the keys in `range` at a checked `revision` (`None`: the current one), in key order.
    pub fn scan<'a>(
        &'a self,
        range: &'a KeyRange,
        revision: Option<Revision>,
    ) -> impl Iterator<Item = &'a Arc<Record>> {
        self.keys
            .range::<_, [u8]>(range.bounds())
            .filter_map(move |(_, history)| visible(history, revision))
    }

    /// Returns the decoded instances, nodes and sessions.
    pub(crate) const fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Returns the revision of the last retained write or delete in `range`, or 0.
    pub(crate) fn last_change(&self, range: &KeyRange) -> Revision {
        let histories = self.keys.range::<_, [u8]>(range.bounds());
        let changes = histories.filter_map(|(_, history)| history.last());
        changes.map(|record| record.mod_revision).max().unwrap_or_default()
    }

    pub(super) fn next_revision(&self) -> Revision {
        self.log.gaps.next(self.revision)
    }

    /// Starts writing the next revision.
    pub(super) fn write(&mut self) -> Writer<'_> {
        let revision = self.next_revision();
        Writer { mvcc: self, revision, changes: Records::default() }
    }

    /// Creates an empty store into which `count` snapshot records will be loaded. Returns `None` if
    /// `count` is too small for the range of revisions.
    pub(super) fn between(
        compacted: Revision,
        revision: Revision,
        gaps: Gaps,
        count: u64,
    ) -> Option<Self> {
        let first = compacted.max(Revision::FIRST.next());
        // The compacted revision itself may have no changes left.
        let is_plausible = gaps.ordinal(revision).saturating_sub(gaps.ordinal(first)) <= count;
        if !is_plausible {
            return None;
        }
        let log = Log::spanning(first, revision, gaps);
        Some(Self { revision, compacted, log, ..Self::default() })
    }

    /// Loads a record from a snapshot. The records of one key must arrive oldest first.
    pub(super) fn load(&mut self, mut record: Record) {
        if let Some((shared, _)) = self.keys.get_key_value(&*record.key) {
            record.key = shared.clone();
        }
        let record = Arc::new(record);
        self.log.insert(Arc::clone(&record));
        let history = self.keys.entry(record.key.clone()).or_default();
        let before = history.last().map_or(KeyState::Absent, |last| KeyState::after(last));
        self.heap_bytes += append(history, &record);
        self.index(&record, before);
    }

    pub(super) fn records(&self) -> impl Iterator<Item = &Record> {
        self.keys.iter().flat_map(|(_, history)| history.iter().map(Arc::as_ref))
    }

    /// Counts and indexes a record that was appended to `keys`. `before` is the previous state of
    /// its key.
    fn index(&mut self, record: &Record, before: KeyState) {
        let change = KeyChange::written(record.mod_revision, before, KeyState::after(record));
        self.counts.update(&self.keys, &record.key, change);
        self.bytes += record.cost();
        if Catalog::indexes(&record.key) {
            let history = self.keys.get(&*record.key);
            let previous = history.and_then(|history| history.get(history.len().checked_sub(2)?));
            self.catalog.update(previous.map(Arc::as_ref), record);
        }
    }
}

/// Appends a record to the history of its key and returns the estimated memory that this takes.
fn append(history: &mut Records, record: &Arc<Record>) -> u64 {
    let before = footprint::history(record.key.len(), history);
    history.push(Arc::clone(record));
    footprint::record(record) + footprint::history(record.key.len(), history) - before
}

/// Returns the last record at or before `revision`, unless it is a tombstone.
pub(super) fn visible(history: &Records, revision: Option<Revision>) -> Option<&Arc<Record>> {
    #[cfg(test)]
    visits::record();
    let newest = history.last()?;
    let record = match revision {
        Some(revision) if revision < newest.mod_revision => history.at(revision)?,
        _ => newest,
    };
    (!record.is_delete()).then_some(record)
}

/// Collects the changes of one revision. Reads through `mvcc` see them immediately. The revision
/// advances in [`Writer::finish`], and only if a key has changed.
pub(super) struct Writer<'a> {
    pub(super) mvcc: &'a mut Mvcc,
    revision: Revision,
    changes: Records,
}

impl Writer<'_> {
    /// Returns the revision as the transaction sees it: the next one after its first change.
    pub(super) fn revision(&self) -> Revision {
        if self.changes.is_empty() { self.mvcc.revision } else { self.revision }
    }

    /// Writes a value and returns the previous and the new record. `None` keeps the existing value
    /// or lease. This is the hot path, so an existing key takes a single map lookup.
    pub(super) fn put(
        &mut self,
        key: &[u8],
        value: impl Into<Option<Bytes>>,
        lease: impl Into<Option<LeaseId>>,
    ) -> (Option<Arc<Record>>, Arc<Record>) {
        let revision = self.revision;
        let order = self.order();
        let value = value.into();
        let lease = lease.into();
        let next = |key: Key, previous: Option<&Record>| {
            let value_and_lease = |record: &Record| (record.value.clone(), record.lease);
            let (old_value, old_lease) = previous.map_or_else(Default::default, value_and_lease);
            Arc::new(Record {
                key,
                value: value.unwrap_or(old_value),
                create_revision: previous.map_or(revision, |record| record.create_revision),
                mod_revision: revision,
                version: previous.map_or(1, |record| record.version + 1),
                lease: lease.unwrap_or(old_lease),
                order,
            })
        };
        let (before, previous, record) = match self.mvcc.keys.get_mut(key) {
            Some(history) => {
                let shared_key = history.last().map_or_else(|| key.into(), |last| last.key.clone());
                let previous = visible(history, None).cloned();
                let record = next(shared_key, previous.as_deref());
                self.mvcc.heap_bytes += append(history, &record);
                let before = if previous.is_some() { KeyState::Live } else { KeyState::Deleted };
                (before, previous, record)
            }
            None => {
                let record = next(key.into(), None);
                let mut history = Records::default();
                self.mvcc.heap_bytes += append(&mut history, &record);
                self.mvcc.keys.insert(record.key.clone(), history);
                (KeyState::Absent, None, record)
            }
        };
        self.record_change(&record, before);
        (previous, record)
    }

    /// Deletes every key in the range and returns the previous records, in key order.
    pub(super) fn delete(&mut self, range: &KeyRange) -> Vec<Arc<Record>> {
        let previous: Vec<_> = self.mvcc.scan(range, None).cloned().collect();
        for record in &previous {
            let deletion = Arc::new(Record {
                key: record.key.clone(),
                value: Bytes::new(),
                create_revision: Revision(0),
                mod_revision: self.revision,
                version: 0,
                lease: LeaseId::NONE,
                order: self.order(),
            });
            let history = self.mvcc.keys.get_mut(&*record.key).expect("the key exists");
            self.mvcc.heap_bytes += append(history, &deletion);
            self.record_change(&deletion, KeyState::Live);
        }
        previous
    }

    /// Commits the changes and returns the revision of the store.
    pub(super) fn finish(self) -> Revision {
        if !self.changes.is_empty() {
            self.mvcc.revision = self.revision;
            self.mvcc.log.push(self.revision, self.changes);
        }
        self.mvcc.revision
    }

    fn order(&self) -> u32 {
        u32::try_from(self.changes.len()).expect("a transaction changes fewer than 2^32 keys")
    }

    fn record_change(&mut self, record: &Arc<Record>, before: KeyState) {
        self.mvcc.index(record, before);
        self.changes.push(Arc::clone(record));
    }
}

/// Counts the entries that reads visit, so that tests can limit work without measuring time.
#[cfg(test)]
pub(super) mod visits {
    use std::cell::Cell;

    thread_local!(static VISITS: Cell<usize> = const { Cell::new(0) });

    pub(in crate::store) fn record() {
        VISITS.set(VISITS.get() + 1);
    }

    /// Returns the result of `read` and the number of entries that it visited.
    pub(in crate::store) fn during<T>(read: impl FnOnce() -> T) -> (T, usize) {
        VISITS.set(0);
        (read(), VISITS.get())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(mvcc: &mut Mvcc, key: &'static str, value: &'static str) -> Revision {
        let mut writer = mvcc.write();
        writer.put(key.as_bytes(), Bytes::from(value), LeaseId::NONE);
        writer.finish()
    }

    fn delete(mvcc: &mut Mvcc, key: &'static str) -> Revision {
        let mut writer = mvcc.write();
        writer.delete(&KeyRange::One(Bytes::from(key)));
        writer.finish()
    }

    #[test]
    fn every_revision_stays_readable() {
        let mut mvcc = Mvcc::default();
        let one = put(&mut mvcc, "a", "1");
        let two = put(&mut mvcc, "a", "2");
        let deleted = delete(&mut mvcc, "a");
        assert_eq!((one, two, deleted), (Revision(2), Revision(3), Revision(4)));
        assert!(mvcc.get_at(b"a", Revision::FIRST).is_none());
        assert_eq!(mvcc.get_at(b"a", one).unwrap().value, "1");
        assert_eq!(mvcc.get_at(b"a", two).unwrap().value, "2");
        assert!(mvcc.get(b"a").is_none());
    }

    #[test]
    fn recreated_key_starts_at_version_1() {
        let mut mvcc = Mvcc::default();
        put(&mut mvcc, "a", "1");
        put(&mut mvcc, "a", "2");
        assert_eq!(mvcc.get(b"a").unwrap().version, 2);
        delete(&mut mvcc, "a");
        let recreated = put(&mut mvcc, "a", "3");
        let record = mvcc.get(b"a").unwrap();
        assert_eq!((record.version, record.create_revision), (1, recreated));
    }

    #[test]
    fn deleting_missing_key_keeps_revision() {
        let mut mvcc = Mvcc::default();
        assert_eq!(delete(&mut mvcc, "a"), Revision::FIRST);
    }

    #[test]
    fn clone_does_not_see_later_writes() {
        let mut mvcc = Mvcc::default();
        put(&mut mvcc, "a", "1");
        let snapshot = mvcc.clone();
        put(&mut mvcc, "a", "2");
        put(&mut mvcc, "b", "2");
        assert_eq!(snapshot.get(b"a").unwrap().value, "1");
        assert_eq!((snapshot.live_keys(), mvcc.live_keys()), (1, 2));
    }
}
