//! Returns the disk space of deleted records while the store is in use.
//!
//! fjall compacts, and removes replaced tables, only when a memtable fills up. Tombstones are too
//! small for that, so a store with few writes would never shrink. A full compaction runs once a
//! third of the store has been deleted, which keeps its cost proportional to the deletes.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use fjall::{AbstractTree as _, PersistMode};

use super::reclaim::{Compaction, MIN_BYTES};
use super::{OpenDatabase, Store};
use crate::store::engine::{Batch, Result, io_error, journal, memtables};

/// A key outside all key spaces, which is never stored.
const UNUSED_KEY: &[u8] = b"m-";
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The estimates that decide when to compact.
#[derive(Default)]
pub(super) struct Garbage {
    /// Bytes by which records were deleted or shortened since the last full compaction.
    deleted_bytes: AtomicU64,
    /// Bytes written since the last pass.
    written_bytes: AtomicU64,
    /// `deleted_bytes` includes the deletes from before the store was opened.
    includes_earlier: AtomicBool,
    /// A full compaction has finished, and the writer has not checked the journal since.
    is_journal_stale: AtomicBool,
}

impl Garbage {
    pub(super) fn record(&self, batch: &Batch<'_>) {
        let (mut deleted, mut written) = (0, 0);
        for change in batch.changes.values() {
            let new = change.new.map_or(0, |(_, new)| new.bytes);
            deleted += change.old.map_or(0, |old| old.bytes.saturating_sub(new));
            written += new;
        }
        self.deleted_bytes.fetch_add(deleted, Relaxed);
        self.written_bytes.fetch_add(written, Relaxed);
    }
}

impl Store {
    pub(super) fn compact_garbage(&self) -> Result<()> {
        let garbage = &self.garbage;
        // Under load fjall compacts by itself, and an open snapshot keeps its records.
        if garbage.written_bytes.swap(0, Relaxed) >= memtables::BYTES || !self.is_unpinned() {
            return Ok(());
        }
        let opened = self.writer()?;
        if opened.compaction == Compaction::Manual || opened.is_worker_busy() {
            return Ok(());
        }
        let size = opened.keyspace.disk_space() + opened.memtable_bytes();
        if !garbage.includes_earlier.swap(true, Relaxed) && size >= MIN_BYTES {
            opened.rotate()?;
            garbage.deleted_bytes.fetch_max(opened.estimate_deleted(size), Relaxed);
        }
        let deleted = garbage.deleted_bytes.load(Relaxed);
        if deleted >= MIN_BYTES.max(size / 3) {
            if !opened.compaction_fits(self.free_bytes()? / 2)? {
                // The check scans the store, so repeat it only after further deletes.
                garbage.deleted_bytes.store(size / 4, Relaxed);
                return Ok(());
            }
            opened.compact_all()?;
            garbage.deleted_bytes.fetch_sub(deleted, Relaxed);
            opened.rotate()?;
            garbage.is_journal_stale.store(true, Relaxed);
            let after = opened.keyspace.disk_space();
            tracing::info!(before = size, after, "compacted the storage engine after deletes");
        } else if opened.transient_bytes() >= MIN_BYTES {
            opened.rotate()?;
        }
        Ok(())
    }

    /// Empties the journal if a compaction has left it larger than the tables. Only the writer may
    /// call this.
    pub(super) fn trim_journal(&self) -> Result<()> {
        if !self.garbage.is_journal_stale.swap(false, Relaxed) {
            return Ok(());
        }
        let journal =
            journal::allocated_bytes(&self.dir).map_err(io_error("measure", &self.dir))?;
        let tables = self.writer()?.keyspace.disk_space();
        if journal > tables.max(MIN_BYTES) && self.is_unpinned() {
            self.writer()?.rotate()?;
            self.restart(Compaction::Background)?;
        }
        Ok(())
    }
}

impl OpenDatabase {
    /// Estimates the deleted part of `size` bytes, assuming that all records have the same size.
    fn estimate_deleted(&self, size: u64) -> u64 {
        // One tombstone is that of `rotate`.
        let tombstones = self.keyspace.tree.tombstone_count().saturating_sub(1);
        let records = (self.keyspace.approximate_len() as u64).saturating_sub(tombstones);
        size / records.max(tombstones).max(1) * tombstones
    }

    fn compact_all(&self) -> Result<()> {
        self.rotate()?;
        self.is_worker_blocked.store(true, Relaxed);
        let compacted = self.keyspace.major_compact();
        self.is_worker_blocked.store(false, Relaxed);
        Ok(compacted?)
    }

    /// Seals the memtable and waits for its flush. This also makes fjall advance the watermark
    /// below which it drops old versions, and remove the tables that it has replaced.
    fn rotate(&self) -> Result<()> {
        // fjall does not seal an empty memtable.
        self.keyspace.remove(UNUSED_KEY)?;
        self.keyspace.rotate_memtable()?;
        while self.keyspace.sealed_memtable_count() > 0 {
            // Writes nothing, but reports a failed worker.
            self.database.persist(PersistMode::Buffer)?;
            std::thread::park_timeout(FLUSH_POLL_INTERVAL);
        }
        Ok(())
    }
}
