//! Admission of writes by free disk space.
//!
//! An LSM tree frees the space of deleted keys by rewriting its tables, so the node rejects puts
//! while it still has space for that: `store.min_free_bytes` plus the size of the tables, up to
//! [`HEADROOM_MAX`]. Part of `min_free_bytes` is held as a [`SpaceReserve`], because the WAL or
//! another program may take the rest.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use mutex::Mutex;
use storage::SpaceReserve;

use super::engine::Engine;

const MIB: u64 = 1 << 20;
/// Space that the engine needs to reopen and to apply its next batches.
const REOPEN_BYTES: u64 = 16 * MIB;
/// Enough to write a checkpoint.
const RESERVE_BYTES: u64 = 24 * MIB;
/// Limit on the space that is kept free for compaction.
const HEADROOM_MAX: u64 = 1024 * MIB;
/// Distance from the limit at which log retention is cut short: two WAL segments.
const TIGHT_BYTES: u64 = 128 * MIB;

/// Free space of the data directory's file system. Clones share the state.
#[derive(Clone, Debug)]
pub(crate) struct DiskSpace {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    dir: PathBuf,
    min_free_bytes: u64,
    reserve: SpaceReserve,
    is_low: AtomicBool,
    usage: Mutex<Usage>,
}

/// The latest measurements, in bytes.
#[derive(Debug, Default)]
struct Usage {
    free: u64,
    /// Size of the reserve file.
    reserved: u64,
    /// Output of a running compaction, or input of a finished one.
    transient: u64,
    /// Free space below which puts are rejected.
    required: u64,
    is_log_full: bool,
    /// The disk has been nearly full since the engine last resumed.
    was_low: bool,
    /// The error that stopped the engine.
    stalled: Option<String>,
}

impl Usage {
    const fn available(&self) -> u64 {
        self.free.saturating_add(self.reserved).saturating_add(self.transient)
    }
}

impl DiskSpace {
    /// Watches the file system that holds `dir`.
    pub(crate) fn new(dir: PathBuf, min_free_bytes: u64) -> Self {
        let reserve = SpaceReserve::new(&dir, RESERVE_BYTES.min(min_free_bytes / 4 * 3));
        let usage = Mutex::new(Usage {
            free: u64::MAX,
            reserved: reserve.held_bytes(),
            required: min_free_bytes,
            ..Usage::default()
        });
        let shared = Shared { dir, min_free_bytes, reserve, is_low: AtomicBool::new(false), usage };
        let disk = Self { shared: Arc::new(shared) };
        disk.refresh();
        disk
    }

    /// Measures the engine and the file system. `unapplied_bytes` is the size of the entries that the
    /// engine has not applied yet.
    pub(crate) fn measure(&self, engine: &dyn Engine, unapplied_bytes: u64, is_log_full: bool) {
        // A checkpoint writes an entry to a table, and a compaction copies it.
        let checkpoint = engine.unwritten_bytes() + unapplied_bytes;
        let compaction = engine.table_bytes().min(HEADROOM_MAX) + unapplied_bytes;
        let headroom = checkpoint + compaction;
        let required = self.shared.min_free_bytes.saturating_add(headroom);
        let is_near = self.shared.usage.lock().free < required.saturating_add(TIGHT_BYTES);
        let transient = if is_near { engine.transient_bytes() } else { 0 };
        let mut usage = self.shared.usage.lock();
        usage.required = required;
        usage.transient = transient;
        usage.is_log_full = is_log_full;
        drop(usage);
        self.refresh();
    }

    /// Measures the file system, and releases the reserve if it is needed.
    pub(crate) fn refresh(&self) {
        let Shared { dir, min_free_bytes, reserve, is_low, .. } = &*self.shared;
        let mut usage = self.shared.usage.lock();
        let Ok(free) = storage::free_bytes(dir) else { return };
        usage.free = free;
        let low = usage.available() < usage.required
            || free + usage.reserved < (REOPEN_BYTES / 2).min(*min_free_bytes)
            || usage.is_log_full
            || usage.stalled.is_some();
        usage.was_low |= low || free < REOPEN_BYTES;
        if usage.reserved > 0 && (low || free < REOPEN_BYTES) {
            reserve.release();
            usage.free += std::mem::take(&mut usage.reserved);
        }
        if is_low.swap(low, Relaxed) != low {
            if low {
                tracing::warn!(free, "disk is full; accepting only writes that free space");
            } else {
                tracing::info!(free, "disk has free space again; accepting all writes");
            }
        }
    }

    /// Allocates the reserve if it is missing and space permits.
    pub(crate) fn restore_reserve(&self) {
        let mut usage = self.shared.usage.lock();
        if usage.reserved == 0 && !self.is_low() {
            self.shared.reserve.acquire();
            usage.reserved = self.shared.reserve.held_bytes();
            usage.free = usage.free.saturating_sub(usage.reserved);
        }
    }

    /// Returns whether puts are rejected.
    pub(crate) fn is_low(&self) -> bool {
        self.shared.is_low.load(Relaxed)
    }

    /// Returns the size of the puts that fit until the node must reject puts.
    pub(crate) fn room_for_puts(&self) -> u64 {
        let usage = self.shared.usage.lock();
        // A put needs space in the WAL, in a table, and in the output of a compaction.
        usage.available().saturating_sub(usage.required) / 3
    }

    /// Returns whether a full disk has the space for another put that shrinks a record. Such puts must
    /// leave the engine enough to apply deletes and to compact.
    pub(crate) fn has_space_for_rewrites(&self, unapplied_bytes: u64) -> bool {
        let usage = self.shared.usage.lock();
        let needed = REOPEN_BYTES + 2 * unapplied_bytes;
        usage.stalled.is_none() && usage.free.saturating_add(usage.reserved) >= needed
    }

    /// Free space that the WAL must leave to the engine.
    pub(crate) fn engine_minimum(&self) -> u64 {
        let reserved = self.shared.usage.lock().reserved;
        self.shared.min_free_bytes.max(REOPEN_BYTES).saturating_sub(reserved)
    }

    /// Returns whether the engine has stopped and lacks the space to resume.
    pub(crate) fn is_starved(&self) -> bool {
        let usage = self.shared.usage.lock();
        usage.stalled.is_some() && usage.available() < self.shared.min_free_bytes.max(REOPEN_BYTES)
    }

    /// Returns whether a lack of space can explain a failure of the engine's worker.
    pub(crate) fn was_low(&self) -> bool {
        self.shared.usage.lock().was_low
    }

    /// Returns whether puts are rejected or soon will be.
    pub(crate) fn is_tight(&self) -> bool {
        let usage = self.shared.usage.lock();
        self.is_low() || usage.available() < usage.required.saturating_add(TIGHT_BYTES)
    }

    /// Returns whether the engine can resume after a [`stall`](Self::stall). Reopening it removes the
    /// output of a failed compaction.
    pub(crate) fn is_enough_to_reopen(&self) -> bool {
        self.refresh();
        self.shared.usage.lock().available() >= REOPEN_BYTES
    }

    /// Records that the engine has run out of space.
    pub(crate) fn stall(&self, reason: &str) {
        self.shared.usage.lock().stalled = Some(reason.to_owned());
        self.refresh();
    }

    /// Records that the engine applies entries again.
    pub(crate) fn resume(&self) {
        let mut usage = self.shared.usage.lock();
        usage.stalled = None;
        usage.was_low = false;
        drop(usage);
        self.refresh();
    }

    /// The `disk` check of `/readyz`.
    pub(crate) fn check(&self) -> Result<(), String> {
        let usage = self.shared.usage.lock();
        if let Some(reason) = &usage.stalled {
            return Err(format!(
                "the disk is full and the storage engine is waiting for space ({reason}); only \
                 deletes are accepted"
            ));
        }
        let Usage { free, required, .. } = *usage;
        if self.is_low() {
            Err(format!(
                "the disk is full: {free} bytes are free, and store.min_free_bytes plus the room \
                 for compaction is {required}; only writes that free space are accepted"
            ))
        } else {
            Ok(())
        }
    }
}
