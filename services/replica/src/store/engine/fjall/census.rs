//! Keeps the [`KeyCounts`] of a store.
//!
//! The counts are not stored. Every batch updates them in memory, and one scan in the background adds
//! the records that existed when the database was opened.

use std::ops::Bound;

use mutex::MutexGuard;
use redis::elements;
use replication::Index;
use replication::command::Space;

use super::Store;
use crate::store::engine::key_counts::KeyCounts;
use crate::store::engine::{Footprint, Result, Snapshot as _};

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
        let (snapshot, _) = self.pin()?;
        let counts_since_open = snapshot.version.metadata.counts_since_open;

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
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use replication::command::Change;

    use super::super::tests::apply;
    use super::*;
    use crate::store::engine::Engine as _;
    use crate::store::engine::key_counts::DatabaseCounts;

    fn put(space: Space, name: &[u8], expires_at_ms: Option<u64>) -> Change {
        let value = vec![0; 1000].into();
        Change::Put { key: space.key(name), value, content_type: None, expires_at_ms }
    }

    fn delete(name: &[u8]) -> Change {
        Change::Delete { key: Space::User.key(name) }
    }

    #[test]
    fn counts_after_reopening_include_writes_before_and_during_scan() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), "g").unwrap();
        apply(&store, [put(Space::User, b"a", Some(5)), put(Space::User, b"b", None)]);
        apply(&store, [put(Space::Request, b"a", Some(5))]);
        let (_, counts) = store.key_counts().unwrap();
        assert_eq!(counts.databases[0], DatabaseCounts { keys: 2, expiring: 1, expiry_sum_ms: 5 });

        store.persist().unwrap();
        assert!(store.reopen().unwrap());
        store.resume();
        apply(&store, [delete(b"a"), put(Space::User, b"\xffdb15/a", None)]);
        store.count_keys(&|| true).unwrap();
        assert_eq!(store.key_counts(), None);
        let has_written = Cell::new(false);
        let write_once = || {
            if !has_written.replace(true) {
                apply(&store, [put(Space::User, b"b", Some(7))]);
            }
            false
        };
        store.count_keys(&write_once).unwrap();
        let (_, counts) = store.key_counts().unwrap();
        assert_eq!(counts.databases[0], DatabaseCounts { keys: 1, expiring: 1, expiry_sum_ms: 7 });
        assert_eq!(counts.databases[15].keys, 1);

        apply(&store, [delete(b"b"), delete(b"\xffdb15/a")]);
        assert_eq!(store.key_counts().unwrap().1, KeyCounts::default());
    }
}
