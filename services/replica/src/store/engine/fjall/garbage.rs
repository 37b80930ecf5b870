//! Returns the disk space of deleted records while the store is in use.
//!
//! fjall compacts, and removes replaced tables, only when a memtable fills up. Tombstones are too
//! small for that, so a store with few writes would never shrink. A full compaction runs once a
//! third of the store has been deleted, which keeps its cost proportional to the deletes.
//!
//! A store that is nearly idle also compares its size with that of its live records. That finds
//! overwritten records, and the garbage from before a restart.

use std::ops::Bound;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use fjall::{AbstractTree as _, PersistMode};

use super::metadata::LiveSize;
use super::reclaim::{Compaction, MIN_BYTES};
use super::{OpenDatabase, Store};
use crate::store::engine::key_counts::stored_bytes;
use crate::store::engine::{Batch, Footprint, Result, Snapshot as _, io_error, journal, memtables};

/// A key outside all key spaces, which is never stored.
const UNUSED_KEY: &[u8] = b"m-";
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A store that has written less than this since the last pass is nearly idle.
const IDLE_BYTES: u64 = 256 * 1024;

/// The estimates that decide when to compact.
#[derive(Default)]
pub(super) struct Garbage {
    /// Bytes by which records were deleted or shortened since the last full compaction.
    deleted_bytes: AtomicU64,
    /// Bytes written since the last pass.
    written_bytes: AtomicU64,
    /// `deleted_bytes` includes the deletes from before the store was opened.
    includes_earlier: AtomicBool,
    /// The size of the records that an earlier release wrote without counting them.
    uncounted_bytes: OnceLock<i64>,
    /// Bytes by which the tables exceeded the estimate of the live records after a full compaction.
    underestimated_bytes: AtomicU64,
    /// The journal may be worth emptying, and the writer has not checked it since.
    is_journal_stale: AtomicBool,
}

impl Garbage {
    /// Adds the records of an earlier release to `live`, once they have been counted.
    pub(super) fn complete_live_size(&self, live: &mut LiveSize) {
        if !live.is_complete
            && let Some(uncounted) = self.uncounted_bytes.get()
        {
            *live = LiveSize { bytes: live.bytes + uncounted, is_complete: true };
        }
    }

    pub(super) fn record(&self, batch: &Batch<'_>) {
        let mut deleted = 0;
        let mut written = 0;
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
        let written = garbage.written_bytes.swap(0, Relaxed);
        if written >= memtables::BYTES || !self.is_unpinned() {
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
        let is_idle = written < IDLE_BYTES;
        if deleted >= MIN_BYTES.max(size / 3) || (is_idle && self.exceeds_live_size(size)?) {
            if !opened.compaction_fits(self.free_bytes()? / 2)? {
                // The check scans the store, so repeat it only after further deletes.
                garbage.deleted_bytes.store(size / 4, Relaxed);
                garbage.underestimated_bytes.store(self.excess_bytes(size), Relaxed);
                return Ok(());
            }
            opened.compact_all()?;
            garbage.deleted_bytes.fetch_sub(deleted, Relaxed);
            opened.rotate()?;
            garbage.is_journal_stale.store(true, Relaxed);
            let after = opened.keyspace.disk_space();
            // The garbage of concurrent writes must not be mistaken for an error of the estimate.
            let changed = garbage.written_bytes.load(Relaxed) + garbage.deleted_bytes.load(Relaxed);
            let underestimated = if changed < MIN_BYTES { self.excess_bytes(after) } else { 0 };
            garbage.underestimated_bytes.store(underestimated, Relaxed);
            tracing::info!(before = size, after, "compacted the storage engine after deletes");
        } else if is_idle && self.is_journal_large()? {
            opened.rotate()?;
            garbage.is_journal_stale.store(true, Relaxed);
        } else if opened.transient_bytes() >= MIN_BYTES {
            opened.rotate()?;
        }
        Ok(())
    }

    /// Returns the size of the live records, if it is known.
    fn counted_live_bytes(&self) -> Option<u64> {
        let mut live = self.metadata().live;
        self.garbage.complete_live_size(&mut live);
        live.known_bytes()
    }

    /// Returns by how much a store of `size` bytes exceeds its live records, or 0 if that is unknown.
    fn excess_bytes(&self, size: u64) -> u64 {
        self.counted_live_bytes().map_or(0, |live| size.saturating_sub(live))
    }

    /// Returns whether a third of a store of `size` bytes is garbage.
    fn exceeds_live_size(&self, size: u64) -> Result<bool> {
        if size >= MIN_BYTES && self.counted_live_bytes().is_none() {
            self.count_live_records()?;
        }
        let underestimated = self.garbage.underestimated_bytes.load(Relaxed);
        Ok(self.excess_bytes(size).saturating_sub(underestimated) >= MIN_BYTES.max(size / 3))
    }

    /// Scans a store that an earlier release has written. The next batch stores the result.
    fn count_live_records(&self) -> Result<()> {
        let (snapshot, counted) = self.pin()?;
        let mut bytes = 0;
        for record in snapshot.records(Bound::Unbounded) {
            let (key, record) = record?;
            bytes += stored_bytes(&key, Footprint::of(&key, &record));
        }
        self.garbage.uncounted_bytes.get_or_init(|| bytes - counted.bytes);
        Ok(())
    }

    /// Returns whether the journals take more than 25% of the space of the tables.
    fn is_journal_large(&self) -> Result<bool> {
        let journals =
            journal::total_allocated_bytes(&self.dir).map_err(io_error("measure", &self.dir))?;
        Ok(journals > MIN_BYTES.max(self.writer()?.keyspace.disk_space() / 4))
    }

    /// Empties the journal if a pass has found it large. Only the writer may call this.
    pub(super) fn trim_journal(&self) -> Result<()> {
        if !self.garbage.is_journal_stale.swap(false, Relaxed) {
            return Ok(());
        }
        if self.is_journal_large()? && self.is_unpinned() {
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
