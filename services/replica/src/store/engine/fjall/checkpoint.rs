//! Checkpoints: the dirty slots and the metadata become one sorted run of fjall.
//!
//! An ingestion syncs its files and then switches fjall's manifest, so a crash leaves all of it or
//! nothing. It first flushes the batches of a journal, and fjall replays no batch that is older than
//! its newest table. The fjall functions used here are partly undocumented, so the manifest pins its
//! version.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use fjall::{AbstractTree as _, PersistMode};

use super::OpenDatabase;
use super::dirty::{DirtySlots, Update};
use super::metadata::META;
use super::reclaim::{Compaction, MIN_BYTES};
use super::slot::Slot;
use super::table::{CHECKPOINT_BYTES, Writer};
use crate::store::engine::Result;

/// Runs in level 0 at which a checkpoint waits. fjall has no such limit for ingestions.
pub(super) const L0_RUNS_MAX: usize = 24;
/// The limit during a rewrite of all tables. fjall's manifest holds at most 255 runs per level.
const L0_RUNS_MAX_DURING_REWRITE: usize = 200;
const COMPACTION_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// fjall recomputes its watermark whenever this many snapshots have been closed.
const SNAPSHOTS_PER_WATERMARK: usize = 10_000;

impl OpenDatabase {
    /// Makes the applied state durable. Reads continue, and the next batch waits.
    pub(super) fn checkpoint(&self) -> Result<()> {
        self.checkpoint_locked(&mut self.table.lock_writer())
    }

    pub(super) fn checkpoint_locked(&self, writer: &mut Writer) -> Result<()> {
        self.check_worker()?;
        // A full disk causes many small checkpoints, and has no space to compact a run for each.
        if self.compaction == Compaction::Manual && self.table.dirty_bytes() < MIN_BYTES {
            self.write_dirty(writer, Self::append_to_journal)
        } else {
            self.write_dirty(writer, Self::ingest)
        }
    }

    pub(super) fn write_dirty(
        &self,
        writer: &mut Writer,
        write: fn(&Self, &DirtySlots) -> Result<()>,
    ) -> Result<()> {
        if !writer.has_changes {
            return Ok(());
        }
        // This clone also frees the slots outside the lock that readers take.
        let mut slots = self.table.current().dirty.clone();
        let slot = Slot::metadata(META, self.table.current().metadata.encode());
        slots.insert(Update { slot, replaces_record: true });
        write(self, &slots)?;
        self.table.mark_clean(writer, self.pin_stored());
        Ok(())
    }

    fn ingest(&self, slots: &DirtySlots) -> Result<()> {
        self.limit_level_0()?;
        let mut run = self.keyspace.start_ingestion()?;
        for slot in slots.iter_from(&[]) {
            match slot.encode() {
                Some(value) => run.write(slot.key(), value)?,
                None => run.write_tombstone(slot.key())?,
            }
        }
        Ok(run.finish()?)
    }

    pub(super) fn append_to_journal(&self, slots: &DirtySlots) -> Result<()> {
        if self.memtable_bytes() >= CHECKPOINT_BYTES {
            self.flush()?;
        }
        self.limit_level_0()?;
        let mut batch = self.database.batch();
        for slot in slots.iter_from(&[]) {
            match slot.encode() {
                Some(value) => batch.insert(&self.keyspace, slot.key(), value),
                None => batch.remove(&self.keyspace, slot.key()),
            }
        }
        batch.commit()?;
        Ok(self.database.persist(PersistMode::SyncAll)?)
    }

    /// Blocks until level 0 has capacity.
    pub(super) fn limit_level_0(&self) -> Result<()> {
        let is_rewriting = self.is_rewriting.load(Relaxed);
        self.reduce_level_0(if is_rewriting { L0_RUNS_MAX_DURING_REWRITE } else { L0_RUNS_MAX })
    }

    /// Compacts until level 0 has fewer than `limit` runs. fjall's worker does only one compaction
    /// for each run, so waiting for it would not suffice.
    pub(super) fn reduce_level_0(&self, limit: usize) -> Result<()> {
        let tree = &self.keyspace.tree;
        while tree.l0_run_count() >= limit {
            self.check_worker()?;
            let strategy = Arc::clone(&self.keyspace.config.compaction_strategy);
            let watermark = self.database.supervisor.snapshot_tracker.get_seqno_safe_to_gc();
            tree.compact(strategy, watermark).map_err(fjall::Error::from)?;
            std::thread::park_timeout(COMPACTION_POLL_INTERVAL);
        }
        Ok(())
    }

    /// Does the upkeep that is due about once a second.
    pub(super) fn maintain(&self) -> Result<()> {
        self.check_worker()?;
        self.table.rebalance();
        // The last batch may have made a checkpoint due.
        drop(self.start_batch()?);
        self.release_tables()
    }

    /// Fails if fjall's worker has failed. It writes nothing.
    pub(super) fn check_worker(&self) -> Result<()> {
        Ok(self.database.persist(PersistMode::Buffer)?)
    }

    /// Advances the watermark below which fjall drops old versions, and removes the replaced files
    /// that no snapshot reads. By itself, fjall does that when it seals a memtable.
    pub(super) fn release_tables(&self) -> Result<()> {
        let tree = &self.keyspace.tree;
        if tree.get_version_history_lock().free_list_len() == 0 {
            return Ok(());
        }
        let supervisor = &self.database.supervisor;
        // The watermark stays one sequence number behind the oldest snapshot.
        supervisor.snapshot_tracker.publish(supervisor.seqno.next());
        self.table.refresh(|| self.pin_stored());
        for _ in 0..SNAPSHOTS_PER_WATERMARK {
            drop(self.database.snapshot());
        }
        let watermark = supervisor.snapshot_tracker.get_seqno_safe_to_gc();
        let removed = tree.get_version_history_lock().maintenance(self.keyspace.path(), watermark);
        Ok(removed.map_err(fjall::Error::from)?)
    }
}
