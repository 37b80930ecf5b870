//! Keeps the [`KeyCounts`] of a store, and selects the keys to evict.
//!
//! The counts are not stored. Every batch updates them in memory, and one scan in the background adds
//! the records that existed when the database was opened.

use std::ops::Bound;

use bytes::Bytes;
use mutex::MutexGuard;
use redis::elements::{self, CollectionId};
use replication::Index;
use replication::command::Space;

use super::{EXPIRY, EXPIRY_KEY_HEAD_BYTES, Store};
use crate::store::elements::with_prefix;
use crate::store::engine::key_counts::{KeyCounts, stored_bytes, stored_record_bytes};
use crate::store::engine::{EvictionCandidate, Footprint, Result, Snapshot as _};

/// Maximum number of element records that one selection measures. The apply thread runs it.
const MEASURED_ELEMENTS_MAX: usize = 16_384;

impl Store {
    /// Locks the counts of the records that existed when the database was opened. They are `None` until
    /// the scan has finished.
    pub(super) fn initial_counts(&self) -> MutexGuard<'_, Option<KeyCounts>> {
        self.initial_counts.lock()
    }

    pub(super) fn current_counts(&self) -> Option<(Index, KeyCounts)> {
        let initial_counts = self.initial_counts();
        let metadata = self.metadata();
        let counts = initial_counts.as_ref()?.plus(&metadata.counts_since_open);
        Some((metadata.applied.head.index(), counts))
    }

    pub(super) fn count_initial_keys(&self, should_stop: &dyn Fn() -> bool) -> Result<()> {
        // A batch holds this lock until its counts are recorded, so they match the snapshot.
        let between_batches = self.footprints.lock();
        let (snapshot, _) = self.pin()?;
        let counts_since_open = self.metadata().counts_since_open;
        drop(between_batches);

        let mut counts = KeyCounts::default();
        let space = |space: u8| snapshot.records_with_prefix(&[space], Bound::Unbounded);
        for found in space(elements::SPACE).chain(space(Space::User as u8)) {
            if should_stop() {
                return Ok(());
            }
            let (key, record) = found?;
            counts.replace(&key, None, Some(Footprint::of(&key, &record)));
        }
        // The snapshot still keeps the database from being opened again.
        *self.initial_counts() = Some(counts.minus(&counts_since_open));
        Ok(())
    }

    /// Only the writer may call this, because it moves a bound that each put lowers.
    pub(super) fn find_evictable(
        &self,
        max_bytes: u64,
        limit: usize,
    ) -> Result<Vec<EvictionCandidate>> {
        let mut candidates = Vec::new();
        let bytes = self.current_counts().map_or(0, |(_, counts)| counts.bytes());
        let mut excess_bytes = bytes.saturating_sub(max_bytes);
        let start = self.index_bounds().eviction.to_vec();
        let end = vec![EXPIRY + 1];
        if excess_bytes == 0 || start >= end {
            return Ok(candidates);
        }
        let opened = self.writer()?;
        let mut first_evictable = None;
        let mut measurable = MEASURED_ELEMENTS_MAX;
        for guard in opened.keyspace.range(start..end.clone()) {
            let (index_key, _version) = guard.into_inner()?;
            // An idempotency key has a TTL too, and a retry must still find it.
            if index_key.get(EXPIRY_KEY_HEAD_BYTES) != Some(&(Space::User as u8)) {
                continue;
            }
            let index_key = Bytes::copy_from_slice(&index_key);
            let key = index_key.slice(EXPIRY_KEY_HEAD_BYTES..);
            first_evictable.get_or_insert(index_key);
            let Some(record) = opened.get(&key)? else { continue };
            let footprint = Footprint::of(&key, &record);
            excess_bytes =
                excess_bytes.saturating_sub(stored_bytes(&key, footprint).cast_unsigned());
            if let Some(id) = footprint.collection {
                excess_bytes -= self.measure_elements(id, excess_bytes, &mut measurable)?;
            }
            let expires_at_ms = record.expires_at_ms.unwrap_or(u64::MAX);
            candidates.push(EvictionCandidate { key, version: record.version, expires_at_ms });
            if excess_bytes == 0 || candidates.len() == limit {
                break;
            }
        }
        self.index_bounds().eviction = first_evictable.unwrap_or_else(|| end.into());
        Ok(candidates)
    }

    /// Returns the size of a collection's element records, up to `max_bytes`. A collection with more
    /// than `measurable` records counts as that large: the next selection sees what it has freed.
    fn measure_elements(
        &self,
        id: CollectionId,
        max_bytes: u64,
        measurable: &mut usize,
    ) -> Result<u64> {
        let (snapshot, _) = self.pin()?;
        let mut bytes = 0;
        let owner_records = with_prefix(&snapshot, id.owner_key());
        for found in owner_records.chain(with_prefix(&snapshot, id.record_key(&[]))) {
            let (key, record) = found?;
            bytes += stored_record_bytes(&key, &record);
            if bytes >= max_bytes || *measurable == 0 {
                return Ok(max_bytes);
            }
            *measurable -= 1;
        }
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::Arc;

    use replication::Epoch;
    use replication::command::{Change, Command};

    use super::*;
    use crate::store::engine::key_counts::DatabaseCounts;
    use crate::store::engine::{DecodedEntry, Engine as _};

    fn apply(store: &Store, changes: Vec<Change>) {
        let entry = store.applied().head.extend(Epoch(1), Bytes::new());
        let mutations = Command::Write { changes }.mutations(entry.position);
        let entry = DecodedEntry { head: entry.head(), mutations, check: None };
        store.apply(&[Arc::new(entry)]).unwrap();
    }

    fn put(space: Space, name: &[u8], expires_at_ms: Option<u64>) -> Change {
        let value = vec![0; 1000].into();
        Change::Put { key: space.key(name), value, content_type: None, expires_at_ms }
    }

    fn delete(name: &[u8]) -> Change {
        Change::Delete { key: Space::User.key(name) }
    }

    fn evictable(store: &Store, max_bytes: u64, limit: usize) -> Vec<Bytes> {
        let candidates = store.evictable(max_bytes, limit).unwrap();
        candidates.into_iter().map(|candidate| candidate.key.slice(1..)).collect()
    }

    #[test]
    fn counts_after_reopening_include_writes_before_and_during_scan() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), "g").unwrap();
        apply(&store, vec![put(Space::User, b"a", Some(5)), put(Space::User, b"b", None)]);
        apply(&store, vec![put(Space::Request, b"a", Some(5))]);
        let (_, counts) = store.key_counts().unwrap();
        assert_eq!(counts.databases[0], DatabaseCounts { keys: 2, expiring: 1, expiry_sum_ms: 5 });

        assert!(store.reopen().unwrap());
        store.resume();
        apply(&store, vec![delete(b"a"), put(Space::User, b"\xffdb15/a", None)]);
        store.count_keys(&|| true).unwrap();
        assert_eq!(store.key_counts(), None);
        assert!(evictable(&store, 0, 10).is_empty());
        let has_written = Cell::new(false);
        let write_once = || {
            if !has_written.replace(true) {
                apply(&store, vec![put(Space::User, b"b", Some(7))]);
            }
            false
        };
        store.count_keys(&write_once).unwrap();
        let (_, counts) = store.key_counts().unwrap();
        assert_eq!(counts.databases[0], DatabaseCounts { keys: 1, expiring: 1, expiry_sum_ms: 7 });
        assert_eq!(counts.databases[15].keys, 1);

        apply(&store, vec![delete(b"b"), delete(b"\xffdb15/a")]);
        assert_eq!(store.key_counts().unwrap().1, KeyCounts::default());
    }

    #[test]
    fn eviction_selects_earliest_user_keys_that_cover_excess() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), "g").unwrap();
        apply(&store, vec![put(Space::Request, b"retry", Some(1)), put(Space::User, b"a", None)]);
        assert!(evictable(&store, 0, 10).is_empty());
        apply(&store, vec![put(Space::User, b"b", Some(9)), put(Space::User, b"c", Some(8))]);
        assert!(evictable(&store, 4000, 10).is_empty());
        assert_eq!(evictable(&store, 3000, 10), ["c"]);
        assert_eq!(evictable(&store, 0, 10), ["c", "b"]);
        apply(&store, vec![delete(b"c"), put(Space::User, b"d", Some(2))]);
        assert_eq!(evictable(&store, 0, 1), ["d"]);
    }
}
