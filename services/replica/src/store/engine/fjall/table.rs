//! The write-back table: the applied state as the last checkpoint and the slots changed since.
//!
//! A [`Version`] is complete by itself, so a snapshot is a reference to one and holds at most one
//! set of dirty slots, however long it lives. The [`HashIndex`] only shortens point reads.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

use mutex::{Mutex, MutexGuard, RwLock};

use super::dirty::{DirtySlots, Update};
use super::hash_index::HashIndex;
use super::metadata::Metadata;
use super::slot::Slot;
use super::sparse_ranges::{SparseRange, SparseRanges};
use super::stored::StoredState;

/// Size of the dirty keys and values at which a checkpoint is due. The disk's reserve must cover it.
pub(super) const CHECKPOINT_BYTES: u64 = 16 * 1024 * 1024;
/// The budget that the tables of a process share equally. It bounds the hash index, and the entries
/// that a restart replays. Half of it bounds the dirty slots.
const PROCESS_BUDGET_BYTES: u64 = 128 * 1024 * 1024;
const MIN_BUDGET_BYTES: u64 = 8 * 1024 * 1024;
/// A larger batch changes a copy of the ordered index, so that readers do not wait for it.
const IN_PLACE_UPDATES_MAX: usize = 4096;

static OPEN_TABLES: AtomicU64 = AtomicU64::new(0);

/// The state after one batch.
#[derive(Clone)]
pub(super) struct Version {
    /// The number of batches since the table was created.
    pub(super) batch: u64,
    /// The number of times that the records of `stored` have changed.
    checkpoints: u64,
    pub(super) metadata: Metadata,
    pub(super) dirty: DirtySlots,
    pub(super) sparse_ranges: SparseRanges,
    pub(super) stored: Arc<StoredState>,
}

/// The state behind the lock that serializes batches and checkpoints.
#[derive(Default)]
pub(super) struct Writer {
    /// A batch was published after the last checkpoint.
    pub(super) has_changes: bool,
    /// The memory that a restart needs for the entries after the last checkpoint.
    pub(super) replay_bytes: u64,
}

pub(super) struct Table {
    pub(super) index: HashIndex,
    current: RwLock<Arc<Version>>,
    /// The batch of `current`.
    published: AtomicU64,
    writer: Mutex<Writer>,
    budget_bytes: AtomicU64,
}

impl Table {
    pub(super) fn new(stored: Arc<StoredState>, metadata: Metadata) -> Self {
        OPEN_TABLES.fetch_add(1, Relaxed);
        let budget_bytes = fair_share();
        let version = Version {
            batch: 0,
            checkpoints: 0,
            metadata,
            dirty: DirtySlots::default(),
            sparse_ranges: SparseRanges::default(),
            stored,
        };
        Self {
            index: HashIndex::new(budget_bytes),
            current: RwLock::new(Arc::new(version)),
            published: AtomicU64::new(0),
            writer: Mutex::default(),
            budget_bytes: AtomicU64::new(budget_bytes),
        }
    }

    /// Adapts the budget to the number of open tables.
    pub(super) fn rebalance(&self) {
        self.set_budget(fair_share());
    }

    pub(super) fn set_budget(&self, bytes: u64) {
        if self.budget_bytes.swap(bytes, Relaxed) != bytes {
            self.index.set_capacity(bytes);
        }
    }

    pub(super) fn lock_writer(&self) -> MutexGuard<'_, Writer> {
        self.writer.lock()
    }

    pub(super) fn current(&self) -> Arc<Version> {
        Arc::clone(&self.current.read())
    }

    /// Returns the current slot of `key`, if the hash index has it.
    pub(super) fn get(&self, key: &[u8]) -> Option<Slot> {
        self.index.get(key, self.published.load(Acquire))
    }

    /// Returns the size of the keys and values that the next checkpoint writes.
    pub(super) fn dirty_bytes(&self) -> u64 {
        self.current.read().dirty.bytes()
    }

    pub(super) fn needs_checkpoint(&self, writer: &Writer) -> bool {
        let budget = self.budget_bytes.load(Relaxed);
        let current = self.current.read();
        current.dirty.bytes() >= CHECKPOINT_BYTES
            || current.dirty.memory_bytes() >= budget / 2
            || writer.replay_bytes >= budget
    }

    /// Makes a batch visible atomically.
    pub(super) fn publish(&self, writer: &mut Writer, updates: &[Update], metadata: Metadata) {
        // After a panic, no checkpoint may store a part of the batch.
        writer.has_changes = false;
        let batch = self.published.load(Relaxed) + 1;
        for update in updates {
            self.index.write(&update.slot, batch);
        }
        let insert_all = |dirty: &mut DirtySlots| {
            for update in updates {
                dirty.insert(update.clone());
            }
        };
        let mut copy = (updates.len() > IN_PLACE_UPDATES_MAX).then(|| self.current().dirty.clone());
        if let Some(copy) = &mut copy {
            insert_all(copy);
        }
        let mut current = self.current.write();
        let version = Arc::make_mut(&mut *current);
        match &mut copy {
            Some(copy) => std::mem::swap(&mut version.dirty, copy),
            None => insert_all(&mut version.dirty),
        }
        for update in updates.iter().filter(|update| !update.replaces_record) {
            version.sparse_ranges.add_key(update.slot.key());
        }
        version.metadata = metadata;
        version.batch = batch;
        self.published.store(batch, Release);
        writer.has_changes = true;
    }

    /// Records that `stored` has all dirty slots.
    pub(super) fn mark_clean(&self, writer: &mut Writer, stored: Arc<StoredState>) {
        let mut current = self.current.write();
        let version = Arc::make_mut(&mut *current);
        version.stored = stored;
        version.checkpoints += 1;
        version.dirty = DirtySlots::default();
        *writer = Writer::default();
    }

    /// Moves new readers to the files that `pin` returns. That is safe during a checkpoint, because
    /// the dirty slots hide every key that it changes.
    pub(super) fn refresh(&self, pin: impl FnOnce() -> Arc<StoredState>) {
        let checkpoints = self.current.read().checkpoints;
        let stored = pin();
        let mut current = self.current.write();
        if current.checkpoints == checkpoints {
            Arc::make_mut(&mut *current).stored = stored;
        }
    }

    /// Forgets the clean slots and the sparse ranges, after a write that bypassed the table.
    pub(super) fn invalidate(&self, _writer: &mut Writer, stored: Arc<StoredState>) {
        let mut current = self.current.write();
        let version = Arc::make_mut(&mut *current);
        version.stored = stored;
        version.checkpoints += 1;
        version.batch += 1;
        version.sparse_ranges = SparseRanges::default();
        self.index.clear(version.batch);
        self.published.store(version.batch, Release);
    }

    /// Remembers a range of `scanned`, with the records that were created in it since.
    pub(super) fn add_sparse_range(&self, scanned: &Version, mut range: SparseRange) {
        let mut current = self.current.write();
        if current.batch != scanned.batch {
            // Without a checkpoint, every record that was created since is dirty.
            if current.checkpoints != scanned.checkpoints {
                return;
            }
            for slot in current.dirty.iter_from(&range.start) {
                if slot.key() >= &range.end[..] {
                    break;
                }
                if slot.has_record() {
                    range.add_key(slot.key());
                }
            }
        }
        Arc::make_mut(&mut *current).sparse_ranges.insert(range);
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        OPEN_TABLES.fetch_sub(1, Relaxed);
    }
}

fn fair_share() -> u64 {
    (PROCESS_BUDGET_BYTES / OPEN_TABLES.load(Relaxed).max(1)).max(MIN_BUDGET_BYTES)
}
