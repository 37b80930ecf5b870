//! Space reclamation on a full disk.
//!
//! By itself fjall frees nothing there. It compacts only after further writes, which are rejected,
//! and a background compaction that runs out of space poisons the database. So the writer reopens
//! the database without its worker thread and does the work itself, the steps that need the least
//! space first:
//!
//! 1. Empty the journal and write a checkpoint.
//! 2. Drop the tables of the last level that hold no live key.
//! 3. Compact all tables, if the live records fit into the free space.
//!
//! Each step is atomic, and reopening removes the files that it has replaced.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use fjall::{AbstractTree as _, PersistMode};

use super::{OpenDatabase, Store};
use crate::store::engine::{EngineError, Result, io_error, journal};

/// Smaller amounts are not worth reopening the database. Also the margin of size estimates.
pub(super) const MIN_BYTES: u64 = 2 * 1024 * 1024;
/// fjall throttles the writer from 20 runs in level 0, and blocks it from 30.
const L0_RUNS_MAX: usize = 16;
/// Index and filter bytes of one record.
const RECORD_OVERHEAD: u64 = 8;
/// Readers get `POLLS` times `POLL_INTERVAL` to finish.
const POLLS: u32 = 50;
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The thread that flushes and compacts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Compaction {
    /// fjall's worker.
    Background,
    /// The writer.
    Manual,
}

impl Store {
    pub(super) fn reclaim_space(&self) -> Result<()> {
        let (is_busy, transient) = {
            let opened = self.writer()?;
            opened.maintain()?;
            (opened.is_worker_busy(), opened.transient_bytes())
        };
        let journal =
            journal::allocated_bytes(&self.dir).map_err(io_error("measure", &self.dir))?;
        let has_files = journal >= MIN_BYTES || transient >= MIN_BYTES;
        let may_compact = self.free_bytes()? >= self.compact_at_free_bytes.load(Relaxed);
        if !(has_files || may_compact) || is_busy || !self.is_unpinned() {
            return Ok(());
        }
        if journal >= MIN_BYTES && self.writer()?.memtable_bytes() < self.free_bytes()? {
            self.writer()?.flush()?;
        }
        let is_manual = self.writer()?.compaction == Compaction::Manual;
        if (has_files || !is_manual) && !self.restart(Compaction::Manual)? {
            return Ok(());
        }
        if may_compact { self.compact() } else { Ok(()) }
    }

    fn compact(&self) -> Result<()> {
        self.writer()?.checkpoint()?;
        let has_dropped = self.writer()?.drop_dead_tables()?;
        if has_dropped && !self.restart(Compaction::Manual)? {
            return Ok(());
        }
        let free = self.free_bytes()?;
        let mut next_attempt = free + 4 * MIN_BYTES;
        if self.writer()?.compaction_fits(free)? {
            self.writer()?.flush()?;
            // fjall advances the watermark below which it drops old versions when it opens.
            if !self.restart(Compaction::Manual)? {
                return Ok(());
            }
            let compacted = self.writer()?.keyspace.major_compact().map_err(EngineError::from);
            match compacted {
                Ok(()) => next_attempt = u64::MAX,
                Err(error) if error.is_disk_full() => (),
                Err(error) => return Err(error),
            }
            self.restart(Compaction::Manual)?;
            let free = self.free_bytes()?;
            tracing::info!(free, "compacted the storage engine to free disk space");
        }
        self.compact_at_free_bytes.store(next_attempt, Relaxed);
        Ok(())
    }

    /// Empties a journal that an earlier release or a full disk has left. Only the writer may call this.
    pub(super) fn retire_journal(&self) -> Result<()> {
        let bytes =
            journal::total_allocated_bytes(&self.dir).map_err(io_error("measure", &self.dir))?;
        if bytes >= MIN_BYTES && !self.writer()?.is_worker_busy() && self.is_unpinned() {
            self.writer()?.flush()?;
            self.restart(Compaction::Background)?;
        }
        Ok(())
    }

    /// Closes and opens the database while new readers wait. Returns false, and does nothing, if a
    /// reader still uses it.
    pub(super) fn restart(&self, compaction: Compaction) -> Result<bool> {
        self.writer()?.database.persist(PersistMode::SyncAll)?;
        let mut state = self.state.write();
        let Some(opened) = &state.opened else { return Err(EngineError::Reopening) };
        if !poll(|| Arc::strong_count(opened) == 1) {
            return Ok(false);
        }
        let is_flushed = opened.keyspace.tree.get_highest_memtable_seqno().is_none();
        let table = Arc::clone(&opened.table);
        // A replaced file is removed with its last handle, and the next database may reuse its name.
        table.refresh(|| opened.pin_stored());
        state.opened = None;
        if is_flushed {
            journal::clear(&self.dir)
                .map_err(io_error("empty the engine journal in", &self.dir))?;
        }
        let (mut opened, _) =
            OpenDatabase::new(&self.dir, &self.group, self.cache_bytes, compaction)?;
        table.refresh(|| opened.pin_stored());
        opened.table = table;
        state.opened = Some(Arc::new(opened));
        Ok(true)
    }

    /// Returns whether there is a moment without readers. Unlike [`restart`](Self::restart), it blocks none.
    pub(super) fn is_unpinned(&self) -> bool {
        poll(|| self.writer().is_ok_and(|opened| Arc::strong_count(&opened) == 2))
    }

    pub(super) fn free_bytes(&self) -> Result<u64> {
        storage::free_bytes(&self.dir).map_err(io_error("measure the free space of", &self.dir))
    }
}

impl OpenDatabase {
    pub(super) fn memtable_bytes(&self) -> u64 {
        self.keyspace.tree.active_memtable().size()
    }

    pub(super) fn transient_bytes(&self) -> u64 {
        let Ok(files) = self.keyspace.path().join("tables").read_dir() else { return 0 };
        let sizes = files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len()));
        // fjall's own total omits each table's index and filter.
        let tables = self.keyspace.tree.current_version();
        let current =
            tables.iter_tables().filter_map(|table| Some(table.path.metadata().ok()?.len()));
        sizes.sum::<u64>().saturating_sub(current.sum())
    }

    /// Closing the database would wait for the worker, and readers with it.
    pub(super) fn is_worker_busy(&self) -> bool {
        self.compaction == Compaction::Background
            && (self.database.active_compactions() > 0 || self.keyspace.sealed_memtable_count() > 0)
    }

    /// Writes the memtables to a table on this thread.
    pub(super) fn flush(&self) -> Result<()> {
        self.database.persist(PersistMode::SyncAll)?;
        let tree = &self.keyspace.tree;
        // A watermark of 0 keeps every version that an open snapshot may read.
        if tree.l0_run_count() >= L0_RUNS_MAX {
            let strategy = Arc::clone(&self.keyspace.config.compaction_strategy);
            tree.compact(strategy, 0).map_err(fjall::Error::from)?;
        }
        Ok(tree.flush_active_memtable(0).map_err(fjall::Error::from)?)
    }

    /// Drops the tables of the last level in whose key range no key is live. Returns whether there
    /// were any. Requires [`Compaction::Manual`], so that the set of tables cannot change meanwhile.
    fn drop_dead_tables(&self) -> Result<bool> {
        // The deletes must not be lost once their records are gone.
        self.database.persist(PersistMode::SyncAll)?;
        let version = self.keyspace.tree.current_version();
        let Some(last_level) = version.iter_levels().last() else { return Ok(false) };
        let mut has_dropped = false;
        for table in last_level.iter().flat_map(|run| run.iter()) {
            let keys = &table.metadata.key_range;
            let range = keys.min().clone()..=keys.max().clone();
            // `drop_range` drops every table within the range. Another one may hold tombstones that
            // hide older records elsewhere.
            let within = version.iter_tables().filter(|other| {
                let keys = &other.metadata.key_range;
                range.contains(keys.min()) && range.contains(keys.max())
            });
            if within.count() == 1 && self.keyspace.range(range.clone()).next().is_none() {
                self.keyspace.tree.drop_range(range).map_err(fjall::Error::from)?;
                has_dropped = true;
            }
        }
        Ok(has_dropped)
    }

    /// Returns whether a flush and a copy of all live records fit into `free` bytes.
    pub(super) fn compaction_fits(&self, free: u64) -> Result<bool> {
        let Some(mut left) = free.checked_sub(self.memtable_bytes() + MIN_BYTES) else {
            return Ok(false);
        };
        if self.keyspace.disk_space() + self.memtable_bytes() <= left {
            return Ok(true);
        }
        for guard in self.keyspace.iter() {
            let (key, value) = guard.into_inner()?;
            let bytes = (key.len() + value.len()) as u64 + RECORD_OVERHEAD;
            let Some(rest) = left.checked_sub(bytes) else { return Ok(false) };
            left = rest;
        }
        Ok(true)
    }
}

#[expect(clippy::disallowed_methods, reason = "readers do not signal when they finish")]
fn poll(is_met: impl Fn() -> bool) -> bool {
    (0..POLLS).any(|_| {
        let is_met = is_met();
        if !is_met {
            std::thread::sleep(POLL_INTERVAL);
        }
        is_met
    })
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use replication::command::{Change, Space};

    use super::super::tests::apply;
    use super::*;
    use crate::store::engine::Engine as _;
    use crate::store::verify::matches_digest;

    const VALUE_BYTES: u64 = 100_000;

    fn put(store: &Store, keys: Range<u8>) {
        let mut value = vec![0_u8; VALUE_BYTES as usize];
        rand::fill(&mut value[..]);
        let put = |key| Change::Put {
            key: Space::User.key(&[key]),
            value: value.clone().into(),
            content_type: None,
            expires_at_ms: None,
        };
        apply(store, keys.map(put));
        store.persist_to_journal().unwrap();
    }

    fn delete(store: &Store, keys: Range<u8>) {
        apply(store, keys.map(|key| Change::Delete { key: Space::User.key(&[key]) }));
    }

    fn keys(store: &Store) -> Vec<u8> {
        (0..=u8::MAX)
            .filter(|key| store.get(&Space::User.key(&[*key])).unwrap().is_some())
            .collect()
    }

    #[tokio::test]
    async fn idle_store_returns_space_of_deleted_records_also_after_restart() {
        for restarts in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let mut store = Store::open(dir.path(), "g").unwrap();
            put(&store, 0..40);
            store.collect_garbage().unwrap();
            delete(&store, 0..38);
            if restarts {
                drop(store);
                store = Store::open(dir.path(), "g").unwrap();
            }
            testkit::eventually("the files have shrunk", async || {
                store.collect_garbage().unwrap();
                store.resume_compaction().unwrap();
                let journal = journal::allocated_bytes(dir.path()).unwrap();
                store.table_bytes() + store.transient_bytes() + journal < 3 * VALUE_BYTES
            })
            .await;
            put(&store, 0..1);
            drop(store);
            let store = Store::open(dir.path(), "g").unwrap();
            assert_eq!(keys(&store), [0, 38, 39]);
            assert!(matches_digest(&store).unwrap());
        }
    }

    #[test]
    fn reclaim_frees_journal_and_deleted_records_and_later_writes_survive_restart() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), "g").unwrap();
        put(&store, 0..40);
        delete(&store, 0..30);
        store.reclaim().unwrap();
        assert_eq!(journal::allocated_bytes(dir.path()).unwrap(), 0);
        assert!(store.table_bytes() + store.transient_bytes() < 11 * VALUE_BYTES);
        delete(&store, 30..31);
        store.resume_compaction().unwrap();
        assert_eq!(store.writer().unwrap().compaction, Compaction::Background);
        put(&store, 0..1);
        let applied = store.applied();
        drop(store);

        let store = Store::open(dir.path(), "g").unwrap();
        assert_eq!(store.applied(), applied);
        assert_eq!(keys(&store), [0, 31, 32, 33, 34, 35, 36, 37, 38, 39]);
        assert!(matches_digest(&store).unwrap());
    }

    #[test]
    fn reclaim_with_open_snapshot_waits_for_it() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), "g").unwrap();
        put(&store, 0..30);
        let snapshot = store.snapshot().unwrap();
        delete(&store, 0..30);
        store.reclaim().unwrap();
        assert_eq!(snapshot.records(std::ops::Bound::Unbounded).count(), 30);
        drop(snapshot);
        store.reclaim().unwrap();
        assert!(store.table_bytes() < VALUE_BYTES);
        assert_eq!(journal::allocated_bytes(dir.path()).unwrap(), 0);
    }

    #[test]
    fn dead_tables_are_dropped_and_partly_live_ones_kept() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), "g").unwrap();
        assert!(store.restart(Compaction::Manual).unwrap());
        put(&store, 0..12);
        let opened = store.writer().unwrap();
        opened.flush().unwrap();
        opened.keyspace.tree.major_compact(3 * VALUE_BYTES, 0).unwrap();
        delete(&store, 0..10);
        store.persist().unwrap();
        assert!(opened.drop_dead_tables().unwrap());
        assert!(opened.keyspace.disk_space() < 7 * VALUE_BYTES);
        assert_eq!(keys(&store), [10, 11]);
        assert!(matches_digest(&store).unwrap());
    }
}
