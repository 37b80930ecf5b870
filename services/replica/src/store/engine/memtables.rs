//! Write backpressure that bounds fjall's memtables.
//!
//! By default, fjall 3.1 queues a request for its worker to seal a full memtable, and does so again
//! with every batch. While the worker compacts, the memtable is unbounded, and 1,000 batches fill
//! the worker's queue. The worker then deadlocks on its own queue: it writes no more tables, and
//! memory and journal grow with every write. So the writer seals memtables itself and stalls when
//! the worker is behind, as in LevelDB (`MakeRoomForWrite`).
//!
//! The fjall functions used here are undocumented, so the manifest pins its version.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use fjall::{AbstractTree as _, Database, Keyspace, PersistMode};

/// Size at which a memtable is sealed. The last batch may exceed it.
pub(super) const BYTES: u64 = 16 * 1024 * 1024;
/// Maximum number of sealed memtables. With one more, fjall itself blocks, even if a full disk has
/// stopped its worker.
const SEALED_MAX: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Blocks until the memtable has capacity. The only writer calls it before each batch, and
/// flushes by itself while a full compaction blocks the worker.
///
/// # Errors
///
/// Fails if the worker has failed.
pub(super) fn make_room(
    database: &Database,
    keyspace: &Keyspace,
    is_worker_blocked: &AtomicBool,
) -> fjall::Result<()> {
    while keyspace.tree.active_memtable().size() >= BYTES {
        if keyspace.sealed_memtable_count() < SEALED_MAX {
            keyspace.rotate_memtable()?;
        } else if is_worker_blocked.load(Ordering::Relaxed) {
            database.persist(PersistMode::SyncAll)?;
            // A watermark of 0 keeps every version that an open snapshot may read.
            keyspace.tree.flush(&keyspace.tree.get_flush_lock(), 0)?;
        } else {
            await_worker(database)?;
        }
    }
    Ok(())
}

/// Blocks until the worker has written every memtable to a table. Only the writer may call it.
///
/// # Errors
///
/// Fails if the worker has failed.
pub(super) fn flush_all(database: &Database, keyspace: &Keyspace) -> fjall::Result<()> {
    while keyspace.sealed_memtable_count() >= SEALED_MAX {
        await_worker(database)?;
    }
    keyspace.rotate_memtable()?;
    while keyspace.sealed_memtable_count() > 0 {
        await_worker(database)?;
    }
    Ok(())
}

fn await_worker(database: &Database) -> fjall::Result<()> {
    // Writes nothing, but reports a failed worker.
    database.persist(PersistMode::Buffer)?;
    #[allow(clippy::disallowed_methods, reason = "fjall does not signal the end of a flush")]
    std::thread::sleep(POLL_INTERVAL);
    Ok(())
}
