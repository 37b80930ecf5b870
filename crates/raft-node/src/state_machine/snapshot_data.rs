//! The contents of a snapshot, in memory or in a file. A large snapshot stays in its file, so that
//! a node does not hold it beside the state that it decodes from it.

use std::io::{self, Read};
use std::sync::Arc;

use bytes::Bytes;
use consensus::{GroupId, Index, Term};
use storage::snapshot::{SnapshotError, SnapshotReader, SnapshotStore, StagedSnapshot};

/// Snapshot bytes whose checksum has been verified. Clones share them.
#[derive(Clone)]
pub struct SnapshotData {
    source: Source,
    /// The position in `source` at which the data starts.
    start: u64,
}

#[derive(Clone)]
enum Source {
    Memory(Bytes),
    File(SnapshotReader),
}

impl SnapshotData {
    /// Opens and verifies the snapshot of a group, and returns it with its index and term.
    pub(crate) fn open(
        store: &SnapshotStore,
        group: GroupId,
    ) -> Result<Option<(Index, Term, Self)>, SnapshotError> {
        let Some(file) = store.reader(group)? else { return Ok(None) };
        file.verify()?;
        Ok(Some((file.index(), file.term(), Self { source: Source::File(file), start: 0 })))
    }

    /// Returns a reader from the first byte. It blocks on the disk and is not buffered.
    #[must_use]
    pub fn reader(&self) -> impl Read + use<> {
        DataReader(self.clone())
    }

    /// Reads up to `len` bytes from the start.
    pub(crate) fn read(&self, len: usize) -> Result<Bytes, SnapshotError> {
        match &self.source {
            Source::File(file) => file.read(self.start, len),
            Source::Memory(bytes) => {
                let start = usize::try_from(self.start).unwrap_or(usize::MAX).min(bytes.len());
                Ok(bytes.slice(start..start.saturating_add(len).min(bytes.len())))
            }
        }
    }

    /// Removes up to `len` bytes from the start and returns them.
    pub(crate) fn take(&mut self, len: usize) -> Result<Bytes, SnapshotError> {
        let bytes = self.read(len)?;
        self.start += bytes.len() as u64;
        Ok(bytes)
    }
}

struct DataReader(SnapshotData);

impl Read for DataReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.0.take(buffer.len()).map_err(io::Error::other)?;
        buffer[..bytes.len()].copy_from_slice(&bytes);
        Ok(bytes.len())
    }
}

/// A snapshot from a peer that has not replaced this node's snapshot yet.
#[derive(Clone)]
pub(crate) enum FetchedSnapshot {
    Memory(Bytes),
    Staged(Arc<StagedSnapshot>, SnapshotReader),
}

impl FetchedSnapshot {
    pub(crate) fn data(&self) -> SnapshotData {
        let source = match self {
            Self::Memory(bytes) => Source::Memory(bytes.clone()),
            Self::Staged(_, file) => Source::File(file.clone()),
        };
        SnapshotData { source, start: 0 }
    }

    /// Durably makes this the snapshot of the group. Blocks on the disk.
    pub(crate) fn save(
        &self,
        store: &SnapshotStore,
        group: GroupId,
        index: Index,
        term: Term,
    ) -> Result<(), SnapshotError> {
        match self {
            Self::Memory(bytes) => {
                store.save_with(group, (index, term), |file| file.write_all(bytes)).map(drop)
            }
            Self::Staged(staged, _) => staged.commit(),
        }
    }
}

impl std::fmt::Debug for FetchedSnapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FetchedSnapshot").finish_non_exhaustive()
    }
}
