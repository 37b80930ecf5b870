//! The file system abstraction of the log, with explicit durability semantics.
//!
//! Services use [`RealFileSystem`]. Tests use `sim::disk::SimDisk`, which loses unsynced data,
//! tears and reorders writes, flips bits, fills up and fails on demand. [`current`] selects the file
//! system of the current node.
//!
//! **Invariant:** written data is durable only after [`File::sync_data`], and a create, rename or
//! remove only after [`FileSystem::sync_dir`].
//!
//! **Invariant:** a failed sync is never retried. The kernel may have dropped the dirty pages and
//! would then report success. A process that continues a file of an earlier one therefore writes
//! the part that is not known to be synced again.

pub(crate) mod current;
mod read_only;
mod real;

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use crate::scrub::is_media_error;
pub(crate) use read_only::ReadOnlyFileSystem;
pub use real::RealFileSystem;

/// The alignment for direct I/O, in bytes: a multiple of common disk and file system block sizes.
pub(crate) const BLOCK: u64 = 4096;

/// The directory operations that the log needs.
pub trait FileSystem: Send + Sync + 'static {
    /// Creates `dir` and its missing parents, durably. It also syncs the parent of an existing `dir`,
    /// because an earlier process may have failed to.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Lists the files in `dir`, without subdirectories, in arbitrary order.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Creates a file, or truncates an existing one.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>>;

    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>>;

    /// Atomically renames a file within its directory, replacing any file named `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Unlinks a file. Open handles stay readable.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Makes every create, rename and remove in `dir` so far durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Locks `path` exclusively until the guard is dropped or the process exits. Returns `None` if
    /// it is already locked.
    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn Lock>>>;

    /// Returns an unpredictable, unique number. The log salts checksums with it, so neither the old
    /// content of a recycled file nor a payload that imitates the format validates as a record.
    fn nonce(&self) -> u64;

    /// Replaces the file at `path` atomically and durably, through a temporary file with the
    /// extension `new`.
    fn replace_file(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let temporary = path.with_extension("new");
        let file = self.create(&temporary)?;
        file.write_at(bytes, 0)?;
        file.sync_data()?;
        self.rename(&temporary, path)?;
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        self.sync_dir(parent.unwrap_or(Path::new(".")))
    }
}

/// An open file. Positions are in bytes from its start.
pub trait File: Send + Sync {
    /// Returns the length in bytes.
    fn size(&self) -> io::Result<u64>;

    /// Reads into `buffer` from `position` and returns the byte count, which is short only at the
    /// end of the file.
    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize>;

    /// Like [`read_at`](Self::read_at), into a new buffer of at most `len` bytes.
    fn read_vec(&self, len: usize, position: u64) -> io::Result<Vec<u8>> {
        let mut buffer = vec![0; len];
        let read = self.read_at(&mut buffer, position)?;
        buffer.truncate(read);
        Ok(buffer)
    }

    /// Writes all of `bytes` at `position`, extending the file if necessary.
    fn write_at(&self, bytes: &[u8], position: u64) -> io::Result<()>;

    /// Like [`write_at`](Self::write_at), but uses direct I/O where possible, for data that is
    /// synced immediately and rarely read. That needs position, length and address to be multiples
    /// of 4 KiB.
    fn write_blocks(&self, bytes: &[u8], position: u64) -> io::Result<()> {
        self.write_at(bytes, position)
    }

    /// Like [`write_blocks`](Self::write_blocks), but throttled, for long background writes that
    /// would otherwise delay the log's next fsync.
    fn write_unhurried(&self, bytes: &[u8], position: u64) -> io::Result<()> {
        self.write_at(bytes, position)
    }

    /// Makes everything written so far durable, and the length if it changed.
    fn sync_data(&self) -> io::Result<()>;

    /// Preallocates the file to at least `len` bytes, so that later writes within it cannot run out
    /// of space. The new part reads as zeros.
    fn allocate(&self, len: u64) -> io::Result<()>;

    /// Drops the file's clean pages from the page cache where possible, so that reads reach the disk.
    fn evict(&self) {}
}

/// Like [`File::read_at`], but blocks that the disk cannot read are zeros and fail their checksums.
pub(crate) fn read_tolerant(file: &dyn File, buffer: &mut [u8], at: u64) -> io::Result<usize> {
    match file.read_at(buffer, at) {
        Err(error) if is_media_error(&error) => (),
        read => return read,
    }
    let mut len = 0;
    for block in buffer.chunks_mut(BLOCK as usize) {
        len += match file.read_at(block, at + len as u64) {
            Err(error) if is_media_error(&error) => {
                block.fill(0);
                block.len()
            }
            read => read?,
        };
    }
    Ok(len)
}

/// Reads `range` and passes it to `write` in chunks, so that the next sync includes it even if an
/// earlier one has failed.
pub(crate) fn write_again(
    file: &dyn File,
    range: Range<u64>,
    write: fn(&dyn File, &[u8], u64) -> io::Result<()>,
) -> io::Result<()> {
    const CHUNK_BYTES: usize = 1 << 20;
    for at in range.clone().step_by(CHUNK_BYTES) {
        let len = (range.end - at).min(CHUNK_BYTES as u64) as usize;
        write(file, &file.read_vec(len, at)?, at)?;
    }
    Ok(())
}

/// The guard of a [`FileSystem::lock`].
pub trait Lock: Send + Sync {}
