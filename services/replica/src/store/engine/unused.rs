//! Tracks the element records that no collection uses any more, until the sweep has deleted them.
//!
//! A *source* is the key of an owner record or of a discarded range (see [`redis::elements`]). The
//! engine finds the unused ones in each batch, where it has the old and the new state of every key. The
//! sweep therefore checks all owner records only once after the engine is opened.

use std::collections::BTreeSet;

use bytes::Bytes;
use mutex::{Mutex, MutexGuard};
use redis::elements::{self, CollectionId};
use replication::Index;

use super::Batch;

/// Number of sources above which they are dropped, and the next pass checks all owner records.
const SOURCES_MAX: usize = 65_536;

/// The work for the sweep. The engine's writer adds to it.
#[derive(Default)]
pub(crate) struct UnusedElements(Mutex<State>);

#[derive(Default)]
struct State {
    /// The sources that no pass has taken. `None` if they are unknown.
    sources: Option<BTreeSet<Bytes>>,
    /// The number of sources of the running pass, if there is one.
    sweeping: Option<usize>,
    /// The element records that were put since the sweep last asked.
    puts: usize,
    /// The result of the latest pass, if more work has arrived during it.
    measured: Option<UsedSize>,
}

impl State {
    fn has_work(&self) -> bool {
        self.sources.as_ref().is_none_or(|sources| !sources.is_empty())
    }
}

/// The size of the users' keys at an index, without the element records that were unused.
#[derive(Clone, Copy)]
pub(crate) struct UsedSize {
    pub(crate) at: Index,
    pub(crate) bytes: u64,
}

impl UnusedElements {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Records a batch. Snapshots must show it already, or a pass could find its sources still in use.
    pub(super) fn record(&self, batch: &Batch<'_>) {
        let mut state = self.state();
        let State { sources: Some(sources), puts, .. } = &mut *state else { return };
        let mut released = BTreeSet::new();
        let mut owned = Vec::new();
        for (key, change) in &batch.changes {
            let old = change.old.and_then(|old| old.collection);
            let new = change.new.and_then(|(_, new)| new.collection);
            if old != new {
                released.extend(old);
            }
            owned.extend(new);
            if !elements::is_in_space(key) {
                continue;
            }
            if change.new.is_none() {
                sources.remove(*key);
            } else if let Some(id) = CollectionId::of_owner_key(key) {
                // The header may have come and gone within the batch.
                released.insert(id);
            } else if elements::is_discarded_range_key(key) {
                sources.insert(Bytes::copy_from_slice(key));
            } else {
                *puts += 1;
            }
        }
        for id in owned {
            released.remove(&id);
        }
        sources.extend(released.into_iter().map(CollectionId::owner_key));
        if sources.len() > SOURCES_MAX {
            state.sources = None;
        }
    }

    /// Returns whether a new pass may find something.
    pub(crate) fn has_work(&self) -> bool {
        self.state().has_work()
    }

    /// Returns the number of deleted collections and discarded ranges that are known to remain.
    pub(crate) fn pending_count(&self) -> usize {
        let state = self.state();
        state.sources.as_ref().map_or(0, BTreeSet::len) + state.sweeping.unwrap_or_default()
    }

    /// Returns the sources for a pass, or `None` if it must check all owner records. The pass must pin
    /// its snapshots after this call.
    pub(crate) fn start_pass(&self) -> Option<Vec<Bytes>> {
        let mut state = self.state();
        let sources = state.sources.replace(BTreeSet::new());
        state.sweeping = Some(sources.as_ref().map_or(0, BTreeSet::len));
        sources.map(Vec::from_iter)
    }

    /// Records that the engine has applied all deletions of the pass.
    pub(crate) fn finish_pass(&self, measured: Option<UsedSize>) {
        let mut state = self.state();
        state.sweeping = None;
        state.measured = measured.filter(|_| state.has_work());
    }

    /// Records that the pass has left an unknown part of its work.
    pub(crate) fn abort_pass(&self) {
        *self.state() = State::default();
    }

    /// Returns the number of element records that were put since the last call.
    pub(crate) fn take_put_count(&self) -> usize {
        std::mem::take(&mut self.state().puts)
    }

    /// Returns the part of `total_bytes`, the current size of the users' keys, that must not cause an
    /// eviction. It is `None` until a pass that has started at `not_before` or later has measured it.
    pub(crate) fn excluded_bytes(&self, total_bytes: u64, not_before: Index) -> Option<u64> {
        let state = self.state();
        if state.sweeping.is_none() && !state.has_work() {
            return Some(0);
        }
        let used = state.measured.filter(|used| used.at >= not_before)?;
        Some(total_bytes.saturating_sub(used.bytes))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use replication::Epoch;
    use replication::command::{Change, Command, Space};

    use super::*;
    use crate::store::engine::fjall::Store;
    use crate::store::engine::{DecodedEntry, Engine as _};

    fn id(number: u8) -> CollectionId {
        (1..number).fold(CollectionId::FIRST, |id, _| id.next())
    }

    fn put(key: Bytes, value: Vec<u8>, content_type: Option<&str>) -> Change {
        let content_type = content_type.map(str::to_owned);
        Change::Put { key, value: value.into(), content_type, expires_at_ms: None }
    }

    /// Returns the puts of a header and of its owner record.
    fn create(name: &[u8], number: u8) -> Vec<Change> {
        let key = Space::User.key(name);
        let header = put(key.clone(), vec![1, 0, 0, 0, 0, 0, 0, 0, number], Some("\0list"));
        vec![header, put(id(number).owner_key(), key.to_vec(), None)]
    }

    fn delete(name: &[u8]) -> Vec<Change> {
        vec![Change::Delete { key: Space::User.key(name) }]
    }

    fn apply(store: &Store, changes: &[Vec<Change>]) {
        let entry = store.applied().head.extend(Epoch(1), Bytes::new());
        let mutations = Command::Write { changes: changes.concat() }.mutations(entry.position);
        let entry = DecodedEntry { head: entry.head(), mutations, check: None };
        store.apply(&[Arc::new(entry)]).unwrap();
    }

    #[test]
    fn only_collections_that_lose_their_header_become_sources() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), "g").unwrap();
        let unused = store.unused_elements().unwrap();
        assert_eq!(unused.start_pass(), None);
        unused.finish_pass(None);

        apply(&store, &[create(b"a", 1), create(b"b", 2), create(b"c", 3)]);
        apply(&store, &[delete(b"a"), create(b"renamed", 1), create(b"c", 3)]);
        assert!(!unused.has_work());

        let blind_put = vec![put(Space::User.key(b"b"), Vec::new(), None)];
        apply(&store, &[blind_put, create(b"c", 4), create(b"brief", 5), delete(b"brief")]);
        assert_eq!(unused.start_pass().unwrap(), [2, 3, 5].map(|number| id(number).owner_key()));
        unused.abort_pass();
        assert_eq!(unused.start_pass(), None);
    }

    #[test]
    fn eviction_waits_for_measurement_that_includes_previous_round() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), "g").unwrap();
        let unused = store.unused_elements().unwrap();
        unused.start_pass();
        assert_eq!(unused.excluded_bytes(100, Index::ZERO), None);
        apply(&store, &[create(b"a", 1), delete(b"a")]);
        unused.finish_pass(Some(UsedSize { at: Index(5), bytes: 70 }));
        assert_eq!(unused.excluded_bytes(100, Index(5)), Some(30));
        assert_eq!(unused.excluded_bytes(100, Index(6)), None);
        unused.start_pass();
        unused.finish_pass(Some(UsedSize { at: Index(5), bytes: 70 }));
        assert_eq!(unused.excluded_bytes(100, Index(6)), Some(0));
    }
}
