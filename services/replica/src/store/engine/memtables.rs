//! What the engine has in memory and in no table yet, and its bound.
//!
//! Left to itself, fjall 3.1 has its worker seal a full memtable, and asks for that again with every batch.
//! While the worker compacts, nothing bounds the memtable, and a thousand batches fill the worker's queue. The
//! worker then waits for room in its own queue, for ever: no table is written again, and memory and journal
//! grow with every write. So the writer seals, and waits when the worker is behind, as in LevelDB
//! (`MakeRoomForWrite`).
//!
//! The library does not document what this calls, which is why the manifest names one version of it.

use std::time::Duration;

use fjall::{AbstractTree as _, Database, Keyspace, PersistMode};

/// A memtable is full with so much. Its last batch comes on top.
pub(super) const BYTES: u64 = 16 * 1024 * 1024;
/// Full ones that may wait for the worker. With one more the library waits itself, also for a worker that a
/// full disk has ended.
const SEALED_MAX: usize = 3;
const POLL: Duration = Duration::from_millis(2);

/// Blocks until the memtable has room. The one writer calls it before each batch.
///
/// # Errors
///
/// If the worker has failed, so that there will be none.
pub(super) fn make_room(database: &Database, keyspace: &Keyspace) -> fjall::Result<()> {
    while keyspace.tree.active_memtable().size() >= BYTES {
        if keyspace.sealed_memtable_count() < SEALED_MAX {
            keyspace.rotate_memtable()?;
        } else {
            // There is nothing to write: it asks whether the worker has failed.
            database.persist(PersistMode::Buffer)?;
            #[allow(clippy::disallowed_methods, reason = "the library tells nobody of a flush")]
            std::thread::sleep(POLL);
        }
    }
    Ok(())
}
