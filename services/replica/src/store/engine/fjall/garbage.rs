//! Removes tombstones and old versions from the tables while the store is in use.
//!
//! fjall compacts a level only when it is full. Tombstones are too small for that, so they would keep
//! their records on disk and slow down range reads. A *rewrite* is a compaction of all tables. Each
//! [`Reason`] for one keeps its cost proportional to the work that clients have caused.

use std::ops::Bound;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use fjall::AbstractTree as _;

use super::checkpoint::L0_RUNS_MAX;
use super::metadata::LiveSize;
use super::reclaim::{Compaction, MIN_BYTES};
use super::table::CHECKPOINT_BYTES;
use super::{OpenDatabase, Store};
use crate::store::engine::key_counts::stored_bytes;
use crate::store::engine::{Batch, Footprint, Result, Snapshot as _};

/// The pause between two passes.
pub(crate) const GARBAGE_INTERVAL: Duration = Duration::from_secs(10);
/// A store that has written less than this since the last pass is nearly idle.
const IDLE_BYTES: u64 = 256 * 1024;
/// The writes that may be expected during a rewrite. Their checkpoints accumulate in level 0.
const CONCURRENT_BYTES_MAX: u64 = 64 * CHECKPOINT_BYTES;
/// Range reads justify a rewrite from this many tombstones on.
const TOMBSTONES_MIN: u64 = 128;
/// Up to this size, range reads also justify a rewrite that only merges runs.
const SMALL_STORE_BYTES: u64 = 256 * 1024 * 1024;
/// The estimated duration of a rewrite has a fixed part, a part per entry and a part per byte.
const REWRITE_FIXED_TIME: Duration = Duration::from_millis(50);
const REWRITE_ENTRY_NANOSECONDS: u64 = 500;
const REWRITE_BYTE_NANOSECONDS: u64 = 5;
/// Readers of replaced tables get `READER_POLLS` times `READER_POLL_INTERVAL` to finish.
const READER_POLLS: u32 = 20;
const READER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The cause of a rewrite.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    /// The live records have shrunk by a third of the size of the tables.
    Deletes,
    /// The tables have twice the size of the live records, or 1.5 times in a nearly idle store.
    Size,
    /// Range reads have taken as long as a rewrite would, as in the ski rental problem.
    Scans,
}

/// The estimates that decide when to rewrite.
#[derive(Default)]
pub(super) struct Garbage {
    /// Bytes by which the live records are below their peak since the last rewrite. The sum of all
    /// deletes would include the jobs of a queue, most of which never reach a table.
    shrunk_bytes: AtomicU64,
    /// Bytes written since the last pass.
    written_bytes: AtomicU64,
    /// `shrunk_bytes` includes the deletes from before the store was opened.
    includes_earlier: AtomicBool,
    /// The size of the records that an earlier release wrote without counting them.
    uncounted_bytes: OnceLock<i64>,
    /// Bytes by which the tables exceeded the estimate of the live records after a rewrite.
    underestimated_bytes: AtomicU64,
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
        let mut replaced = 0_u64;
        let mut written = 0_u64;
        for (_, change) in &batch.changes {
            replaced += change.old.map_or(0, |old| old.bytes);
            written += change.new.map_or(0, |(_, new)| new.bytes);
        }
        let shrink = |shrunk: u64| Some((shrunk + replaced).saturating_sub(written));
        _ = self.shrunk_bytes.try_update(Relaxed, Relaxed, shrink);
        self.written_bytes.fetch_add(written, Relaxed);
    }
}

impl Store {
    /// Runs one pass, which rewrites the tables if there is a [`Reason`].
    pub(super) fn compact_garbage(&self) -> Result<()> {
        let garbage = &self.garbage;
        let written = garbage.written_bytes.swap(0, Relaxed);
        let opened = self.writer()?;
        if opened.compaction == Compaction::Manual || opened.is_worker_busy() {
            return Ok(());
        }
        opened.release_tables()?;
        // Under such a load, the levels fill up and fjall compacts them.
        let passes = opened.estimate_rewrite_time().div_duration_f64(GARBAGE_INTERVAL);
        if written as f64 * passes > CONCURRENT_BYTES_MAX as f64 {
            return Ok(());
        }
        let Some(reason) = self.reason_to_rewrite(&opened, written)? else { return Ok(()) };
        opened.checkpoint()?;
        if reason == Reason::Scans && !opened.has_garbage_for_scans() {
            opened.scan_time.reset();
            return Ok(());
        }
        // A rewrite keeps the versions that an older snapshot can read.
        if !opened.await_older_readers()? {
            return Ok(());
        }
        let before = opened.keyspace.disk_space();
        if !opened.compaction_fits(self.free_bytes()? / 2)? {
            // The check scans the store, so repeat it only after further garbage.
            garbage.shrunk_bytes.store(before / 4, Relaxed);
            garbage.underestimated_bytes.store(self.excess_bytes(before), Relaxed);
            opened.scan_time.reset();
            return Ok(());
        }
        garbage.shrunk_bytes.store(0, Relaxed);
        opened.rewrite()?;
        opened.scan_time.reset();
        let after = opened.keyspace.disk_space();
        // The garbage of concurrent writes must not be mistaken for an error of the estimate.
        let changed = garbage.written_bytes.load(Relaxed) + garbage.shrunk_bytes.load(Relaxed);
        let underestimated = if changed < MIN_BYTES { self.excess_bytes(after) } else { 0 };
        garbage.underestimated_bytes.store(underestimated, Relaxed);
        tracing::debug!(?reason, before, after, "compacted the storage engine");
        Ok(())
    }

    /// `written` is the number of bytes since the last pass.
    fn reason_to_rewrite(&self, opened: &OpenDatabase, written: u64) -> Result<Option<Reason>> {
        let garbage = &self.garbage;
        let size = opened.keyspace.disk_space();
        if !garbage.includes_earlier.swap(true, Relaxed) {
            garbage.shrunk_bytes.fetch_max(opened.estimate_deleted(size), Relaxed);
        }
        let third = MIN_BYTES.max(size / 3);
        if garbage.shrunk_bytes.load(Relaxed) >= third {
            return Ok(Some(Reason::Deletes));
        }
        if size >= MIN_BYTES && self.counted_live_bytes().is_none() {
            self.count_live_records()?;
        }
        let tolerated = if written < IDLE_BYTES { third } else { CHECKPOINT_BYTES.max(size / 2) };
        if self.excess_bytes(size) >= tolerated + garbage.underestimated_bytes.load(Relaxed) {
            return Ok(Some(Reason::Size));
        }
        Ok((opened.scan_time.total() >= opened.estimate_rewrite_time()).then_some(Reason::Scans))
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
}

impl OpenDatabase {
    /// Estimates the deleted part of `size` bytes, assuming that all records have the same size.
    fn estimate_deleted(&self, size: u64) -> u64 {
        let tombstones = self.keyspace.tree.tombstone_count();
        let records = (self.keyspace.approximate_len() as u64).saturating_sub(tombstones);
        size / records.max(tombstones).max(1) * tombstones
    }

    fn estimate_rewrite_time(&self) -> Duration {
        let entries = self.keyspace.approximate_len() as u64;
        let bytes = self.keyspace.disk_space() + self.table.dirty_bytes();
        let nanoseconds = entries * REWRITE_ENTRY_NANOSECONDS + bytes * REWRITE_BYTE_NANOSECONDS;
        REWRITE_FIXED_TIME + Duration::from_nanos(nanoseconds)
    }

    /// Returns whether a rewrite can make range reads faster.
    fn has_garbage_for_scans(&self) -> bool {
        let tree = &self.keyspace.tree;
        let is_small = self.keyspace.disk_space() <= SMALL_STORE_BYTES;
        tree.tombstone_count() >= TOMBSTONES_MIN || (is_small && tree.l0_run_count() > 0)
    }

    /// Waits briefly until all snapshots read the current tables, and returns whether they do.
    fn await_older_readers(&self) -> Result<bool> {
        for _ in 0..READER_POLLS {
            self.release_tables()?;
            if self.keyspace.tree.get_version_history_lock().free_list_len() == 0 {
                return Ok(true);
            }
            std::thread::park_timeout(READER_POLL_INTERVAL);
        }
        Ok(false)
    }

    /// Compacts all tables, and then the runs that checkpoints have added meanwhile.
    fn rewrite(&self) -> Result<()> {
        // A checkpoint that has not seen the flag could wait for the whole compaction.
        let mut writer = self.table.lock_writer();
        self.checkpoint_locked(&mut writer)?;
        self.is_rewriting.store(true, Relaxed);
        drop(writer);
        let compacted = match self.keyspace.major_compact() {
            Ok(()) => self.reduce_level_0(L0_RUNS_MAX),
            Err(error) => Err(error.into()),
        };
        self.is_rewriting.store(false, Relaxed);
        compacted?;
        self.release_tables()
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use bytes::Bytes;
    use replication::command::{Change, Space};

    use super::super::tests::apply;
    use super::*;
    use crate::store::engine::Engine as _;
    use crate::store::verify::matches_digest;

    const LARGE_BYTES: usize = 100_000;

    fn key(number: u32) -> Bytes {
        Space::User.key(&number.to_be_bytes())
    }

    fn put(store: &Store, numbers: Range<u32>, bytes: usize) {
        let mut value = vec![0_u8; bytes];
        rand::fill(&mut value[..]);
        let put = |number| Change::Put {
            key: key(number),
            value: value.clone().into(),
            content_type: None,
            expires_at_ms: None,
        };
        apply(store, numbers.map(put));
    }

    fn delete(store: &Store, numbers: Range<u32>) {
        apply(store, numbers.map(|number| Change::Delete { key: key(number) }));
    }

    #[tokio::test]
    async fn space_returns_under_steady_writes() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), "g").unwrap();
        let opened = store.writer().unwrap();
        put(&store, 0..60, LARGE_BYTES);
        opened.checkpoint().unwrap();
        delete(&store, 10..60);
        testkit::eventually("the files have shrunk", async || {
            for _ in 0..20 {
                put(&store, 0..10, LARGE_BYTES);
            }
            store.compact_garbage().unwrap();
            opened.keyspace.disk_space() + opened.transient_bytes() < MIN_BYTES
        })
        .await;
        assert!(matches_digest(&store).unwrap());
    }

    #[tokio::test]
    async fn slow_scans_remove_tombstones_that_take_little_space() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), "g").unwrap();
        let opened = store.writer().unwrap();
        put(&store, 0..1000, 1);
        opened.checkpoint().unwrap();
        delete(&store, 1..999);
        assert_eq!(store.reason_to_rewrite(&opened, 0).unwrap(), None);

        assert_eq!(store.snapshot().unwrap().records(Bound::Unbounded).count(), 2);
        assert!(!opened.scan_time.total().is_zero());
        opened.scan_time.add(Duration::from_secs(1));
        testkit::eventually("only the records and the metadata remain", async || {
            store.compact_garbage().unwrap();
            opened.keyspace.approximate_len() == 3
        })
        .await;
        assert!(matches_digest(&store).unwrap());
    }

    #[test]
    fn queue_that_stays_in_memory_causes_no_rewrite() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), "g").unwrap();
        for job in 0..50 {
            put(&store, job..job + 1, LARGE_BYTES);
            delete(&store, job..job + 1);
        }
        assert_eq!(store.reason_to_rewrite(&store.writer().unwrap(), 0).unwrap(), None);
    }

    #[test]
    fn checkpoints_during_rewrite_wait_for_no_compaction() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), "g").unwrap();
        // This mode has no worker thread, which a rewrite would block.
        assert!(store.restart(Compaction::Manual).unwrap());
        let opened = store.writer().unwrap();
        for _ in 0..L0_RUNS_MAX {
            let mut run = opened.keyspace.start_ingestion().unwrap();
            run.write_tombstone(&key(0)[..]).unwrap();
            run.finish().unwrap();
        }
        opened.is_rewriting.store(true, Relaxed);
        opened.limit_level_0().unwrap();
        assert_eq!(opened.keyspace.tree.l0_run_count(), L0_RUNS_MAX);
        opened.is_rewriting.store(false, Relaxed);
        opened.limit_level_0().unwrap();
        assert_eq!(opened.keyspace.tree.l0_run_count(), 0);
    }
}
