//! The file of an unfinished snapshot download, which survives a restart.
//!
//! ```text
//! magic 8, source u64, index u64, term u64, body length u64, body crc32c u32, crc32c u32, padding
//! the first bytes of the body
//! ```
//!
//! The body is at the same offset as in a snapshot file, so a finished download is not copied. The
//! file need not be durable before then. The body's checksum detects what a power failure has damaged.
//! It cannot detect pages that a failed sync has left only in the page cache, so a download that was
//! interrupted writes its earlier part again.
//! Releases that cannot resume a download delete the file at startup, because of its suffix.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _};
use consensus::{GroupId, Index, NodeId, Term};

use super::{
    HEADER, Header, SnapshotError, SnapshotReader, SnapshotStore, StagedSnapshot, io_error,
};
use crate::file_system::{File, write_again};

pub(super) const SUFFIX: &str = ".partial.snapshot-new";
const MAGIC: [u8; 8] = *b"QTPARTL1";
/// Length of the header fields that the header's checksum covers.
const FIELDS_BYTES: usize = 44;

/// The identity of a snapshot on another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotOrigin {
    /// The node that has the snapshot.
    pub source: NodeId,
    /// The last entry that the snapshot covers.
    pub index: Index,
    /// The term of that entry.
    pub term: Term,
    /// The length of the whole body, in bytes.
    pub len: u64,
    /// The CRC-32C of the whole body.
    pub crc: u32,
}

impl SnapshotOrigin {
    /// Describes the snapshot on `source` that ends at the entry `through`.
    #[must_use]
    pub const fn new(source: NodeId, through: (Index, Term), len: u64, crc: u32) -> Self {
        let (index, term) = through;
        Self { source, index, term, len, crc }
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.put_u64_le(self.source.0);
        bytes.put_u64_le(self.index.0);
        bytes.put_u64_le(self.term.0);
        bytes.put_u64_le(self.len);
        bytes.put_u32_le(self.crc);
        bytes.put_u32_le(checksum::crc32c(&bytes));
        bytes.resize(HEADER, 0);
        bytes
    }

    fn decode(bytes: &[u8; HEADER]) -> Option<Self> {
        let mut fields = bytes.strip_prefix(&MAGIC)?;
        let origin = Self {
            source: NodeId(fields.get_u64_le()),
            index: Index(fields.get_u64_le()),
            term: Term(fields.get_u64_le()),
            len: fields.get_u64_le(),
            crc: fields.get_u32_le(),
        };
        (fields.get_u32_le() == checksum::crc32c(&bytes[..FIELDS_BYTES])).then_some(origin)
    }
}

/// An unfinished download. A group has at most one, and dropping this handle keeps its file.
pub struct PartialSnapshot {
    store: SnapshotStore,
    group: GroupId,
    file: Arc<dyn File>,
    origin: SnapshotOrigin,
    received: u64,
    /// The number of body bytes that a failed sync may have covered.
    unconfirmed: u64,
}

impl SnapshotStore {
    /// Starts a download, replacing the group's unfinished one. It may overlap a save of the group.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be created.
    pub fn create_partial(
        &self,
        group: GroupId,
        origin: SnapshotOrigin,
    ) -> Result<PartialSnapshot, SnapshotError> {
        let path = self.partial_path(group);
        let file = self.file_system.create(&path).map_err(io_error("create", &path))?;
        file.write_at(&origin.encode(), 0).map_err(io_error("write", &path))?;
        Ok(PartialSnapshot {
            store: self.clone(),
            group,
            file,
            origin,
            received: 0,
            unconfirmed: 0,
        })
    }

    /// Opens the group's unfinished download. A file that cannot be resumed is deleted.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read or deleted.
    pub fn open_partial(&self, group: GroupId) -> Result<Option<PartialSnapshot>, SnapshotError> {
        let path = self.partial_path(group);
        let Some(file) = self.open_file(&path)? else { return Ok(None) };
        let mut header = [0; HEADER];
        file.read_at(&mut header, 0).map_err(io_error("read", &path))?;
        let size = file.size().map_err(io_error("read", &path))?;
        match (SnapshotOrigin::decode(&header), size.checked_sub(HEADER as u64)) {
            (Some(origin), Some(received)) if received <= origin.len => {
                let store = self.clone();
                let unconfirmed = received;
                Ok(Some(PartialSnapshot { store, group, file, origin, received, unconfirmed }))
            }
            _ => self.remove_partial(group).map(|()| None),
        }
    }

    /// Deletes the group's unfinished download, if there is one.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be deleted.
    pub fn remove_partial(&self, group: GroupId) -> Result<(), SnapshotError> {
        let path = self.partial_path(group);
        match self.file_system.remove(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(io_error("remove", &path)),
        }
    }

    fn partial_path(&self, group: GroupId) -> PathBuf {
        self.dir.join(format!("{:016x}{SUFFIX}", group.0))
    }
}

impl PartialSnapshot {
    /// The snapshot that is being downloaded.
    #[must_use]
    pub const fn origin(&self) -> SnapshotOrigin {
        self.origin
    }

    /// The number of body bytes in the file.
    #[must_use]
    pub const fn received(&self) -> u64 {
        self.received
    }

    /// Appends to the body.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written, for example on a full disk.
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        let written = self.file.write_unhurried(bytes, HEADER as u64 + self.received);
        if written.is_err() {
            self.unconfirmed = self.received;
        }
        written.map_err(io_error("write", &self.store.partial_path(self.group)))?;
        self.received += bytes.len() as u64;
        Ok(())
    }

    /// Ends the download, and returns the sealed and verified snapshot with a reader for it.
    ///
    /// # Errors
    ///
    /// Returns [`SnapshotError::Corrupt`] and deletes the file if its length or checksum differs
    /// from the origin's. Also fails if the file cannot be written or read.
    pub fn finish(self) -> Result<(StagedSnapshot, SnapshotReader), SnapshotError> {
        let SnapshotOrigin { index, term, len, crc, .. } = self.origin;
        let header = Header { group: self.group, index, term, len, crc };
        let path = self.store.partial_path(self.group);
        let unconfirmed = HEADER as u64..HEADER as u64 + self.unconfirmed;
        write_again(&*self.file, unconfirmed, |file, bytes, at| file.write_unhurried(bytes, at))
            .map_err(io_error("write", &path))?;
        let staged = self.store.stage_file(&path, self.file, &header)?;
        let reader = staged.seal(index, term)?;
        reader.verify()?;
        Ok((staged, reader))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file_system::RealFileSystem;

    const GROUP: GroupId = GroupId(1);

    /// Returns a directory that holds `received` as the start of a download of the body "state".
    fn interrupted(received: &[u8]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        let crc = checksum::crc32c(b"state");
        let origin = SnapshotOrigin::new(NodeId(3), (Index(7), Term(2)), 5, crc);
        open(&dir).create_partial(GROUP, origin).unwrap().append(received).unwrap();
        dir
    }

    fn open(dir: &tempfile::TempDir) -> SnapshotStore {
        SnapshotStore::open(Arc::new(RealFileSystem), dir.path()).unwrap()
    }

    fn file_count(dir: &tempfile::TempDir) -> usize {
        std::fs::read_dir(dir.path()).unwrap().count()
    }

    #[test]
    fn download_resumes_after_restart() {
        let dir = interrupted(b"sta");
        let store = open(&dir);
        assert_eq!(store.groups().unwrap(), []);
        let mut partial = store.open_partial(GROUP).unwrap().unwrap();
        assert_eq!((partial.origin().source, partial.received()), (NodeId(3), 3));
        partial.append(b"te").unwrap();
        let (staged, _) = partial.finish().unwrap();
        staged.commit().unwrap();
        let loaded = store.load(GROUP).unwrap().unwrap();
        assert_eq!((loaded.index, &loaded.bytes[..]), (Index(7), &b"state"[..]));
        assert_eq!(file_count(&dir), 1);
    }

    #[test]
    fn damaged_body_is_rejected_and_deleted() {
        let dir = interrupted(b"s\0\0te");
        let partial = open(&dir).open_partial(GROUP).unwrap().unwrap();
        assert!(matches!(partial.finish(), Err(SnapshotError::Corrupt { .. })));
        assert_eq!(file_count(&dir), 0);
    }

    #[test]
    fn damaged_header_discards_download() {
        let dir = interrupted(b"sta");
        let store = open(&dir);
        let mut bytes = std::fs::read(store.partial_path(GROUP)).unwrap();
        bytes[16] ^= 1;
        std::fs::write(store.partial_path(GROUP), bytes).unwrap();
        assert!(store.open_partial(GROUP).unwrap().is_none());
        assert_eq!(file_count(&dir), 0);
    }

    #[test]
    fn removing_group_deletes_its_download() {
        let dir = interrupted(b"sta");
        open(&dir).remove(GROUP).unwrap();
        assert_eq!(file_count(&dir), 0);
    }
}
