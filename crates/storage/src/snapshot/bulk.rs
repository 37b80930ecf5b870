//! Fills the directory of a node that has not started yet, without two fsyncs in a row per group.

use std::io::{self, Write};

use consensus::{GroupId, Index, Term};

use super::{SnapshotError, SnapshotStore, io_error, write_file};

/// The number of concurrent fsyncs, which share the commits of the file system's journal.
const SYNC_THREADS: usize = 16;

impl SnapshotStore {
    /// Writes a snapshot in place. It is neither atomic nor durable before [`sync_all`](Self::sync_all).
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn save_unsynced(
        &self,
        group: GroupId,
        index: Index,
        term: Term,
        encode: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<u64, SnapshotError> {
        let path = self.path(group);
        let file = self.file_system.create(&path).map_err(io_error("create", &path))?;
        write_file(&*file, group, index, term, encode).map_err(io_error("write", &path))
    }

    /// Makes all snapshots durable. It starts threads, so only an offline command may call it.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn sync_all(&self) -> Result<(), SnapshotError> {
        let groups = self.groups()?;
        let chunks = groups.chunks(groups.len().div_ceil(SYNC_THREADS).max(1));
        std::thread::scope(|scope| {
            let threads: Vec<_> =
                chunks.map(|chunk| scope.spawn(move || self.sync_files(chunk))).collect();
            threads
                .into_iter()
                .try_for_each(|thread| thread.join().expect("an fsync does not panic"))
        })?;
        self.file_system.sync_dir(&self.dir).map_err(io_error("sync", &self.dir))
    }

    fn sync_files(&self, groups: &[GroupId]) -> Result<(), SnapshotError> {
        for group in groups {
            let path = self.path(*group);
            let synced = self.file_system.open(&path).and_then(|file| file.sync_data());
            synced.map_err(io_error("sync", &path))?;
        }
        Ok(())
    }
}
