//! Snapshot files: one checksummed file per group, replaced atomically.
//!
//! A snapshot is written to a temporary file in chunks, with its header last. The file is then
//! synced and renamed over the old one, and the directory is synced, so a crash leaves either the
//! old or the new snapshot. The log may be compacted only after [`SnapshotStore::save`] returns.
//!
//! **Invariant:** [`SnapshotStore::load`] returns exactly the saved bytes, or an error that names
//! the file. A corrupt snapshot is never treated as missing.

mod bulk;
mod partial;
mod scrub;
mod staged;

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use consensus::{GroupId, Index, Term};

use crate::file_system::{File, FileSystem, ReadOnlyFileSystem};
pub use partial::{PartialSnapshot, SnapshotOrigin};
pub use scrub::DamagedSnapshots;
pub use staged::StagedSnapshot;

const MAGIC: [u8; 8] = *b"QTSNAPSH";
/// Newest format this release writes and reads.
const VERSION: u32 = 1;
/// Magic 8, version 4, header crc 4, group 8, index 8, term 8, body length 8, body crc 4.
const HEADER: usize = 52;
/// Size of the write buffer.
const CHUNK_BYTES: usize = 256 * 1024;
const SUFFIX: &str = ".snapshot";
const TEMPORARY: &str = ".snapshot-new";

/// A state machine as of `index`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The last entry it covers.
    pub index: Index,
    /// The term of that entry.
    pub term: Term,
    /// The state machine's own encoding.
    pub bytes: Bytes,
}

/// Reads a snapshot file in chunks. It stays valid after a newer snapshot replaces the file.
/// Cloning is cheap.
#[derive(Clone)]
pub struct SnapshotReader {
    file: Arc<dyn File>,
    path: PathBuf,
    header: Header,
}

#[derive(Clone, Copy)]
struct Header {
    group: GroupId,
    index: Index,
    term: Term,
    len: u64,
    crc: u32,
}

/// A snapshot could not be saved, loaded or removed.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The file is corrupt.
    #[error(
        "the snapshot {} is corrupt; keep the data directory until the data is recovered from \
         another replica, from a backup, or with this program's `salvage` command",
        file.display()
    )]
    Corrupt { group: GroupId, file: PathBuf },
    /// The file comes from a newer release.
    #[error(
        "{} has format version {found}, but this release supports only up to {VERSION}; run the \
         release that wrote it",
        file.display()
    )]
    Version {
        file: PathBuf,
        /// Its version.
        found: u32,
    },
    /// A file system operation failed. A failed save leaves the previous snapshot in place.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// The operation, as a verb.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
}

impl SnapshotError {
    /// Returns true if the disk is full. The previous snapshot stays valid, and the save can be
    /// retried.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.kind() == io::ErrorKind::StorageFull)
    }
}

/// The snapshots of one process. Every call blocks on the disk; calls for one group must not
/// overlap, calls for different groups may.
#[derive(Clone)]
pub struct SnapshotStore {
    file_system: Arc<dyn FileSystem>,
    dir: PathBuf,
    damaged: Arc<DamagedSnapshots>,
}

impl SnapshotStore {
    /// Opens or creates the directory and removes the files of unfinished saves, but not those of
    /// unfinished downloads. It takes no lock, so the caller must have locked the data directory.
    pub fn open(file_system: Arc<dyn FileSystem>, dir: &Path) -> Result<Self, SnapshotError> {
        let store = Self { file_system, dir: dir.to_owned(), damaged: Arc::default() };
        store.file_system.create_dir_all(dir).map_err(io_error("create", dir))?;
        for name in store.names()? {
            if name.ends_with(TEMPORARY) && !name.ends_with(partial::SUFFIX) {
                let path = dir.join(name);
                store.file_system.remove(&path).map_err(io_error("remove", &path))?;
            }
        }
        // The last process may have renamed a snapshot without a sync. The log is compacted up to it.
        store.file_system.sync_dir(dir).map_err(io_error("sync", dir))?;
        Ok(store)
    }

    /// Opens the directory for inspection. Saves and removals have no effect.
    #[must_use]
    pub fn read_only(dir: &Path) -> Self {
        let file_system = Arc::new(ReadOnlyFileSystem);
        Self { file_system, dir: dir.to_owned(), damaged: Arc::default() }
    }

    /// Durably replaces the snapshot of a group.
    pub fn save(&self, group: GroupId, snapshot: &Snapshot) -> Result<(), SnapshotError> {
        let Snapshot { index, term, bytes } = snapshot;
        self.save_with(group, (*index, *term), |body| body.write_all(bytes))?;
        Ok(())
    }

    /// Like [`save`](Self::save), but `encode` streams the state, which therefore need not fit in
    /// memory. If `encode` fails, the previous snapshot stays. Returns the encoded length in bytes.
    pub fn save_with(
        &self,
        group: GroupId,
        through: (Index, Term),
        encode: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<u64, SnapshotError> {
        let temporary = self.dir.join(format!("{:016x}{TEMPORARY}", group.0));
        let path = self.path(group);
        let (index, term) = through;
        let written = self.write(&temporary, group, index, term, encode);
        if written.is_err() {
            // Free the space now. If this fails, the next open removes the file.
            let _ = self.file_system.remove(&temporary);
        }
        let len = written?;
        self.file_system.rename(&temporary, &path).map_err(io_error("rename", &temporary))?;
        self.file_system.sync_dir(&self.dir).map_err(io_error("sync", &self.dir))?;
        self.damaged.remove(group);
        Ok(len)
    }

    fn write(
        &self,
        path: &Path,
        group: GroupId,
        index: Index,
        term: Term,
        encode: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<u64, SnapshotError> {
        let file = self.file_system.create(path).map_err(io_error("create", path))?;
        let len =
            write_file(&*file, group, index, term, encode).map_err(io_error("write", path))?;
        file.sync_data().map_err(io_error("sync", path))?;
        Ok(len)
    }

    /// Size of the snapshots that are being written to `dir` on the real file system.
    #[must_use]
    pub fn unfinished_bytes(dir: &Path) -> u64 {
        let files = dir.read_dir().into_iter().flatten().flatten();
        let unfinished =
            files.filter(|file| file.file_name().to_string_lossy().ends_with(TEMPORARY));
        unfinished.filter_map(|file| Some(file.metadata().ok()?.len())).sum()
    }

    /// The newest snapshot of a group, or `None` if there never was one.
    pub fn load(&self, group: GroupId) -> Result<Option<Snapshot>, SnapshotError> {
        let path = self.path(group);
        let Some(file) = self.open_file(&path)? else { return Ok(None) };
        let bytes = read_all(&*file).map_err(io_error("read", &path))?;
        decode(group, bytes, path).map(Some)
    }

    /// Opens the snapshot of a group for chunked reads, or returns `None` if there is none. Only
    /// the header is verified; the caller must check the body against [`SnapshotReader::crc`].
    pub fn reader(&self, group: GroupId) -> Result<Option<SnapshotReader>, SnapshotError> {
        let path = self.path(group);
        let Some(file) = self.open_file(&path)? else { return Ok(None) };
        let mut bytes = [0; HEADER];
        let read = file.read_at(&mut bytes, 0).map_err(io_error("read", &path))?;
        let header = decode_header(group, &bytes[..read], &path)?;
        Ok(Some(SnapshotReader { file, path, header }))
    }

    /// Removes a group's snapshot, if there is one. Durable once it returns.
    pub fn remove(&self, group: GroupId) -> Result<(), SnapshotError> {
        let path = self.path(group);
        self.damaged.remove(group);
        self.remove_partial(group)?;
        match self.file_system.remove(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            other => other.map_err(io_error("remove", &path))?,
        }
        self.file_system.sync_dir(&self.dir).map_err(io_error("sync", &self.dir))
    }

    /// The groups that have a snapshot, sorted.
    pub fn groups(&self) -> Result<Vec<GroupId>, SnapshotError> {
        let parse = |name: &String| u64::from_str_radix(name.strip_suffix(SUFFIX)?, 16).ok();
        let mut groups: Vec<_> = self.names()?.iter().filter_map(parse).map(GroupId).collect();
        groups.sort_unstable();
        Ok(groups)
    }

    fn open_file(&self, path: &Path) -> Result<Option<Arc<dyn File>>, SnapshotError> {
        match self.file_system.open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            opened => opened.map(Some).map_err(io_error("open", path)),
        }
    }

    fn names(&self) -> Result<Vec<String>, SnapshotError> {
        self.file_system.list(&self.dir).map_err(io_error("list", &self.dir))
    }

    /// Returns the path of a group's snapshot file.
    #[must_use]
    pub fn path(&self, group: GroupId) -> PathBuf {
        self.dir.join(format!("{:016x}{SUFFIX}", group.0))
    }
}

/// Writes the body and then the header. Returns the length of the body.
fn write_file(
    file: &dyn File,
    group: GroupId,
    index: Index,
    term: Term,
    encode: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<u64> {
    let mut body = BodyWriter::new(file);
    encode(&mut body)?;
    body.flush()?;
    let header = Header { group, index, term, len: body.written, crc: body.crc };
    file.write_at(&header.encode(), 0)?;
    Ok(header.len)
}

fn io_error(action: &'static str, path: &Path) -> impl Fn(io::Error) -> SnapshotError {
    let path = path.to_owned();
    move |source| SnapshotError::Io { action, path: path.clone(), source }
}

/// Buffers and checksums the body of a snapshot. The header is written afterwards, when the length
/// and checksum are known.
struct BodyWriter<'a> {
    file: &'a dyn File,
    /// Holds less than [`CHUNK_BYTES`].
    buffer: Vec<u8>,
    /// Bytes that are in the file.
    written: u64,
    /// The checksum of the written bytes.
    crc: u32,
}

impl<'a> BodyWriter<'a> {
    fn new(file: &'a dyn File) -> Self {
        Self { file, buffer: Vec::with_capacity(CHUNK_BYTES), written: 0, crc: 0 }
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_unhurried(bytes, HEADER as u64 + self.written)?;
        self.written += bytes.len() as u64;
        self.crc = checksum::crc32c_append(self.crc, bytes);
        Ok(())
    }
}

impl Write for BodyWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() + bytes.len() >= CHUNK_BYTES {
            self.flush()?;
        }
        if bytes.len() >= CHUNK_BYTES {
            self.append(bytes)?
        } else {
            self.buffer.extend_from_slice(bytes)
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let mut buffer = std::mem::take(&mut self.buffer);
        let appended = if buffer.is_empty() { Ok(()) } else { self.append(&buffer) };
        buffer.clear();
        self.buffer = buffer;
        appended
    }
}

impl Header {
    fn encode(&self) -> [u8; HEADER] {
        let mut bytes = [0; HEADER];
        bytes[0..8].copy_from_slice(&MAGIC);
        bytes[8..12].copy_from_slice(&VERSION.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.group.0.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.index.0.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.term.0.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.len.to_le_bytes());
        bytes[48..52].copy_from_slice(&self.crc.to_le_bytes());
        let crc = header_crc(&bytes);
        bytes[12..16].copy_from_slice(&crc.to_le_bytes());
        bytes
    }
}

/// Returns the checksum of the header without its checksum field.
fn header_crc(header: &[u8]) -> u32 {
    checksum::crc32c_append(checksum::crc32c(&header[0..12]), &header[16..HEADER])
}

fn decode(group: GroupId, bytes: Bytes, file: PathBuf) -> Result<Snapshot, SnapshotError> {
    let header = decode_header(group, &bytes, &file)?;
    let body = bytes.slice(HEADER..);
    if header.len != body.len() as u64 || header.crc != checksum::crc32c(&body) {
        return Err(SnapshotError::Corrupt { group, file });
    }
    Ok(Snapshot { index: header.index, term: header.term, bytes: body })
}

fn decode_header(group: GroupId, bytes: &[u8], file: &Path) -> Result<Header, SnapshotError> {
    let corrupt = || SnapshotError::Corrupt { group, file: file.to_owned() };
    let bytes = bytes.first_chunk::<HEADER>().ok_or_else(corrupt)?;
    let u32_at = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("4 bytes"));
    let u64_at = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("8 bytes"));
    if bytes[0..8] != MAGIC || u32_at(12) != header_crc(bytes) {
        return Err(corrupt());
    }
    if u32_at(8) > VERSION {
        return Err(SnapshotError::Version { file: file.to_owned(), found: u32_at(8) });
    }
    let header = Header {
        group: GroupId(u64_at(16)),
        index: Index(u64_at(24)),
        term: Term(u64_at(32)),
        len: u64_at(40),
        crc: u32_at(48),
    };
    if header.group == group { Ok(header) } else { Err(corrupt()) }
}

impl SnapshotReader {
    /// The last entry it covers.
    #[must_use]
    pub fn index(&self) -> Index {
        self.header.index
    }

    /// The term of that entry.
    #[must_use]
    pub fn term(&self) -> Term {
        self.header.term
    }

    /// The length of the state machine's encoding, in bytes.
    #[must_use]
    pub fn body_len(&self) -> u64 {
        self.header.len
    }

    /// CRC-32C of that encoding.
    #[must_use]
    pub fn crc(&self) -> u32 {
        self.header.crc
    }

    /// Checks the length and the checksum of the whole file, one chunk at a time.
    ///
    /// # Errors
    ///
    /// Fails if the file is corrupt or cannot be read.
    pub fn verify(&self) -> Result<(), SnapshotError> {
        self.verify_paced(&mut |_| true)
    }

    fn verify_paced(&self, pace: &mut dyn FnMut(u64) -> bool) -> Result<(), SnapshotError> {
        let size = self.file.size().map_err(io_error("read", &self.path))?;
        let mut crc = 0;
        for position in (0..self.header.len).step_by(CHUNK_BYTES) {
            let chunk = self.read(position, CHUNK_BYTES)?;
            crc = checksum::crc32c_append(crc, &chunk);
            if !pace(chunk.len() as u64) {
                return Ok(());
            }
        }
        if size != HEADER as u64 + self.header.len || crc != self.header.crc {
            return Err(self.corrupt());
        }
        Ok(())
    }

    /// Reads up to `len` bytes of the body from `position`. Blocks on the disk.
    pub fn read(&self, position: u64, len: usize) -> Result<Bytes, SnapshotError> {
        let left = self.header.len.saturating_sub(position);
        let len = usize::try_from(left).map_or(len, |left| left.min(len));
        let mut bytes = vec![0; len];
        let at = HEADER as u64 + position;
        let read = self.file.read_at(&mut bytes, at).map_err(io_error("read", &self.path))?;
        if read < len {
            return Err(self.corrupt());
        }
        Ok(bytes.into())
    }

    fn corrupt(&self) -> SnapshotError {
        SnapshotError::Corrupt { group: self.header.group, file: self.path.clone() }
    }
}

fn read_all(file: &dyn File) -> io::Result<Bytes> {
    let size = usize::try_from(file.size()?).map_err(io::Error::other)?;
    let mut bytes = vec![0; size];
    let read = file.read_at(&mut bytes, 0)?;
    bytes.truncate(read);
    Ok(bytes.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file_system::RealFileSystem;

    const GROUP: GroupId = GroupId(0xabc);

    fn snapshot(index: u64, bytes: &'static [u8]) -> Snapshot {
        Snapshot { index: Index(index), term: Term(2), bytes: Bytes::from_static(bytes) }
    }

    fn store(dir: &Path) -> SnapshotStore {
        SnapshotStore::open(Arc::new(RealFileSystem), dir).unwrap()
    }

    #[test]
    fn latest_snapshot_is_loaded_after_restart() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(store(dir.path()).load(GROUP).unwrap(), None);
        store(dir.path()).save(GROUP, &snapshot(7, b"seven")).unwrap();
        store(dir.path()).save(GROUP, &snapshot(9, b"")).unwrap();
        assert_eq!(store(dir.path()).load(GROUP).unwrap(), Some(snapshot(9, b"")));
        assert_eq!(store(dir.path()).groups().unwrap(), [GROUP]);
        store(dir.path()).remove(GROUP).unwrap();
        store(dir.path()).remove(GROUP).unwrap();
        assert_eq!(store(dir.path()).load(GROUP).unwrap(), None);
    }

    /// Writes a body in parts that do not align with the chunks.
    fn encode(body: &mut dyn Write) -> io::Result<()> {
        for at in 0..40 {
            body.write_all(&vec![at; usize::from(at) * 1_999])?;
        }
        body.write_all(&[255; 2 * CHUNK_BYTES + 1])?;
        body.write_all(b"end")
    }

    #[test]
    fn streamed_snapshot_round_trips() {
        let dir = tempfile::tempdir().unwrap();
        let store = store(dir.path());
        let mut bytes = Vec::new();
        encode(&mut bytes).unwrap();
        let len = store.save_with(GROUP, (Index(7), Term(2)), encode).unwrap();
        assert_eq!(len, bytes.len() as u64);
        let expected = Snapshot { index: Index(7), term: Term(2), bytes: bytes.into() };
        assert!(store.load(GROUP).unwrap() == Some(expected));
    }

    #[test]
    fn failed_encoding_keeps_previous_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        let store = store(dir.path());
        store.save(GROUP, &snapshot(7, b"seven")).unwrap();
        let broken = store.save_with(GROUP, (Index(8), Term(2)), |body| {
            encode(body)?;
            Err(io::Error::other("the state cannot be encoded"))
        });
        assert!(matches!(broken, Err(SnapshotError::Io { action: "write", .. })));
        assert_eq!(store.load(GROUP).unwrap(), Some(snapshot(7, b"seven")));
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn corruption_in_any_chunk_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let store = store(dir.path());
        store.save_with(GROUP, (Index(7), Term(2)), encode).unwrap();
        let path = store.path(GROUP);
        let good = std::fs::read(&path).unwrap();
        for at in (HEADER..good.len()).step_by(CHUNK_BYTES / 3).chain([good.len() - 1]) {
            let mut bad = good.clone();
            bad[at] ^= 1;
            std::fs::write(&path, &bad).unwrap();
            let loaded = store.load(GROUP);
            assert!(matches!(loaded, Err(SnapshotError::Corrupt { .. })), "byte {at}");
            let verified = store.reader(GROUP).unwrap().unwrap().verify();
            assert!(matches!(verified, Err(SnapshotError::Corrupt { .. })), "byte {at}");
        }
    }

    #[test]
    fn reader_outlives_replacement_of_file() {
        let dir = tempfile::tempdir().unwrap();
        let store = store(dir.path());
        assert!(store.reader(GROUP).unwrap().is_none());
        store.save(GROUP, &snapshot(7, b"0123456789")).unwrap();
        let reader = store.reader(GROUP).unwrap().unwrap();
        store.save(GROUP, &snapshot(8, b"newer")).unwrap();
        assert_eq!((reader.index(), reader.term(), reader.body_len()), (Index(7), Term(2), 10));
        assert_eq!(reader.crc(), checksum::crc32c(b"0123456789"));
        assert_eq!(reader.read(0, 4).unwrap(), &b"0123"[..]);
        assert_eq!(reader.read(8, 4).unwrap(), &b"89"[..]);
        assert_eq!(reader.read(11, 4).unwrap(), &b""[..]);

        let path = store.path(GROUP);
        std::fs::write(&path, &std::fs::read(&path).unwrap()[..HEADER + 2]).unwrap();
        let cut = store.reader(GROUP).unwrap().unwrap();
        assert!(matches!(cut.read(0, 5), Err(SnapshotError::Corrupt { .. })));
    }

    #[test]
    fn every_bit_flip_and_truncation_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let store = store(dir.path());
        store.save(GROUP, &snapshot(7, b"state of the machine")).unwrap();
        let path = store.path(GROUP);
        let good = std::fs::read(&path).unwrap();
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(&path, &bad).unwrap();
            let error = store.load(GROUP).unwrap_err();
            assert!(matches!(error, SnapshotError::Corrupt { .. }), "bit {bit}: {error}");
        }
        for len in 0..good.len() {
            std::fs::write(&path, &good[..len]).unwrap();
            assert!(matches!(store.load(GROUP), Err(SnapshotError::Corrupt { .. })), "len {len}");
        }
    }

    #[test]
    fn newer_format_version_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let store = store(dir.path());
        store.save(GROUP, &snapshot(7, b"x")).unwrap();
        let path = store.path(GROUP);
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[8] = 2;
        let crc = header_crc(&bytes[..HEADER]);
        bytes[12..16].copy_from_slice(&crc.to_le_bytes());
        std::fs::write(&path, &bytes).unwrap();
        let error = store.load(GROUP).unwrap_err().to_string();
        assert!(error.contains("format version 2"), "{error}");
    }
}
