//! A snapshot that arrives in chunks and is inspected before it replaces the current one.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use consensus::{GroupId, Index, Term};

use super::{HEADER, Header, SnapshotError, SnapshotReader, SnapshotStore, TEMPORARY, io_error};
use crate::file_system::File;

/// A temporary snapshot file. Unless it is committed, it is deleted on drop or at the next start.
pub struct StagedSnapshot {
    store: SnapshotStore,
    group: GroupId,
    path: PathBuf,
    file: Arc<dyn File>,
    len: u64,
    crc: u32,
    is_renamed: AtomicBool,
}

impl SnapshotStore {
    /// Creates an empty staged snapshot. Unlike other calls, it may overlap a save of the group.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be created.
    pub fn stage(&self, group: GroupId) -> Result<StagedSnapshot, SnapshotError> {
        let path = self.unique_path(group);
        let file = self.file_system.create(&path).map_err(io_error("create", &path))?;
        let store = self.clone();
        let is_renamed = AtomicBool::new(false);
        Ok(StagedSnapshot { store, group, path, file, len: 0, crc: 0, is_renamed })
    }

    /// Turns the file at `path`, whose body `header` describes, into a staged snapshot.
    pub(super) fn stage_file(
        &self,
        path: &Path,
        file: Arc<dyn File>,
        header: &Header,
    ) -> Result<StagedSnapshot, SnapshotError> {
        let staged_path = self.unique_path(header.group);
        self.file_system.rename(path, &staged_path).map_err(io_error("rename", path))?;
        Ok(StagedSnapshot {
            store: self.clone(),
            group: header.group,
            path: staged_path,
            file,
            len: header.len,
            crc: header.crc,
            is_renamed: AtomicBool::new(false),
        })
    }

    fn unique_path(&self, group: GroupId) -> PathBuf {
        self.dir.join(format!("{:016x}-{:016x}{TEMPORARY}", group.0, self.file_system.nonce()))
    }
}

impl StagedSnapshot {
    /// The number of bytes appended so far.
    #[must_use]
    pub const fn body_len(&self) -> u64 {
        self.len
    }

    /// The CRC-32C of the bytes appended so far.
    #[must_use]
    pub const fn crc(&self) -> u32 {
        self.crc
    }

    /// Appends to the body.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written, for example on a full disk.
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        let written = self.file.write_unhurried(bytes, HEADER as u64 + self.len);
        written.map_err(io_error("write", &self.path))?;
        self.len += bytes.len() as u64;
        self.crc = checksum::crc32c_append(self.crc, bytes);
        Ok(())
    }

    /// Writes the header, syncs the file and opens it for reading.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written or synced.
    pub fn seal(&self, index: Index, term: Term) -> Result<SnapshotReader, SnapshotError> {
        let Self { group, len, crc, .. } = *self;
        let header = Header { group, index, term, len, crc };
        self.file.write_at(&header.encode(), 0).map_err(io_error("write", &self.path))?;
        self.file.sync_data().map_err(io_error("sync", &self.path))?;
        Ok(SnapshotReader { file: Arc::clone(&self.file), path: self.path.clone(), header })
    }

    /// Durably replaces the group's snapshot with this one, which must be sealed.
    ///
    /// # Errors
    ///
    /// Fails if the rename or the sync of the directory fails. The call may be retried.
    pub fn commit(&self) -> Result<(), SnapshotError> {
        let SnapshotStore { file_system, dir, .. } = &self.store;
        if !self.is_renamed.load(Relaxed) {
            let renamed = file_system.rename(&self.path, &self.store.path(self.group));
            renamed.map_err(io_error("rename", &self.path))?;
            self.is_renamed.store(true, Relaxed);
        }
        file_system.sync_dir(dir).map_err(io_error("sync", dir))
    }
}

impl Drop for StagedSnapshot {
    fn drop(&mut self) {
        if !self.is_renamed.load(Relaxed) {
            // If this fails, the next start deletes the file.
            let _ = self.store.file_system.remove(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file_system::RealFileSystem;

    #[test]
    fn staged_snapshot_replaces_current_one_only_on_commit() {
        let dir = tempfile::tempdir().unwrap();
        let group = GroupId(1);
        let store = SnapshotStore::open(Arc::new(RealFileSystem), dir.path()).unwrap();
        let stage = |index| {
            let mut staged = store.stage(group).unwrap();
            staged.append(b"sta").unwrap();
            staged.append(b"te").unwrap();
            staged.seal(Index(index), Term(2)).unwrap().verify().unwrap();
            staged
        };
        let committed = stage(7);
        let dropped = stage(8);
        assert_eq!(store.load(group).unwrap(), None);
        committed.commit().unwrap();
        drop((committed, dropped));
        let loaded = store.load(group).unwrap().unwrap();
        assert_eq!((loaded.index, &loaded.bytes[..]), (Index(7), &b"state"[..]));
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
