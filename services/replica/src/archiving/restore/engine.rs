//! Writes the replayed records of one group to a new storage engine, in batches of bounded size.

use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use replication::Head;
use replication::command::{Mutation, Record, Space};
use replication::slots::{Slot, SlotSet};
use storage::{FileSystem as _, RealFileSystem};

use crate::restore::{RestoreError, start_history};
use crate::store::engine::fjall::Store;
use crate::store::engine::generations::Generations;
use crate::store::engine::{Applied, DecodedEntry, Engine as _, EngineError, Snapshot, io_error};

/// The engines of all groups are open together, so each has a small cache.
const CACHE_BYTES: u64 = 2 << 20;
/// Number of deletions in one batch.
const DELETIONS_MAX: usize = 4096;

pub(super) struct GroupEngine {
    dir: PathBuf,
    store: Store,
}

impl GroupEngine {
    pub(super) fn create(dir: PathBuf, group: &str) -> Result<Self, EngineError> {
        RealFileSystem.create_dir_all(&dir).map_err(io_error("create", &dir))?;
        let (_, store) = Generations::open(dir.join("state"), group, CACHE_BYTES)?;
        Ok(Self { dir, store })
    }

    pub(super) fn load(&self, records: Vec<(Bytes, Record)>) -> Result<(), EngineError> {
        self.store.load(records)
    }

    pub(super) fn loaded(&self, applied: Applied) -> Result<(), EngineError> {
        self.store.loaded(applied)
    }

    /// Applies the mutations of the entries up to `head`.
    pub(super) fn apply(&self, head: Head, mutations: Vec<Mutation>) -> Result<(), EngineError> {
        let entry = DecodedEntry { head, mutations, check: None };
        self.store.apply(&[Arc::new(entry)]).map(drop)
    }

    pub(super) fn buffered_bytes(&self) -> u64 {
        self.store.buffered_bytes()
    }

    pub(super) fn flush_buffers(&self) -> Result<(), EngineError> {
        self.store.flush_buffers()
    }

    pub(super) fn snapshot(&self) -> Result<Arc<dyn Snapshot>, EngineError> {
        self.store.snapshot()
    }

    /// Deletes the keys of `slots`, and returns the number of the other keys.
    pub(super) fn delete_slots(&self, slots: &SlotSet) -> Result<u64, EngineError> {
        let snapshot = self.store.snapshot()?;
        let head = snapshot.applied().head;
        let prefix = Space::User.key(b"");
        let mut remaining = 0;
        let mut deletions = Vec::new();
        for found in snapshot.records_with_prefix(&prefix, Bound::Included(prefix.clone())) {
            let (key, _) = found?;
            if slots.contains(Slot::of(&key[1..])) {
                deletions.push((key, None));
            } else {
                remaining += 1;
            }
            if deletions.len() == DELETIONS_MAX {
                self.apply(head, std::mem::take(&mut deletions))?;
            }
        }
        self.apply(head, deletions)?;
        Ok(remaining)
    }

    /// Makes the records, which are the state at `applied`, the start of a new history.
    pub(super) fn finish(self, applied: &Applied) -> Result<(), RestoreError> {
        start_history(&self.store, &self.dir, applied.head.position, Some(&applied.epochs))
    }
}
