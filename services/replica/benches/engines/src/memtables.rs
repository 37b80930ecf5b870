//! Write backpressure that bounds fjall's memtables.
//!
//! By default, fjall 3.1 queues a request for its worker to seal a full memtable, and does so again
//! with every batch. While the worker compacts, the memtable is unbounded, and 1,000 batches fill
//! the worker's queue. The worker then deadlocks on its own queue: it writes no more tables, and
//! memory and journal grow with every write. So the writer seals memtables itself and stalls when
//! the worker is behind, as in LevelDB (`MakeRoomForWrite`).
//!
//! The fjall functions used here are undocumented, so the manifest pins its version.

use std::time::Duration;

use fjall::{AbstractTree as _, Database, Keyspace, PersistMode};

/// Size at which a memtable is sealed. The last batch may exceed it.
pub(crate) const BYTES: u64 = 16 * 1024 * 1024;
/// Maximum number of sealed memtables. With one more, fjall itself blocks, even if a full disk has
/// stopped its worker.
const SEALED_MAX: usize = 3;
/// Poll interval while waiting for a flush, whose end fjall does not signal.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Blocks until the memtable has capacity. The only writer calls it before each batch.
///
/// # Errors
///
/// Fails if the worker has failed.
pub(crate) fn make_room(database: &Database, keyspace: &Keyspace) -> fjall::Result<()> {
    while keyspace.tree.active_memtable().size() >= BYTES {
        if keyspace.sealed_memtable_count() < SEALED_MAX {
            keyspace.rotate_memtable()?;
        } else {
            // Writes nothing, but reports a failed worker.
            database.persist(PersistMode::Buffer)?;
            std::thread::sleep(POLL_INTERVAL);
        }
    }
    Ok(())
}
