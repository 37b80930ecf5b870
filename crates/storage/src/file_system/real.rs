//! The [`FileSystem`] implementation on the operating system's files.

use std::collections::hash_map::RandomState;
use std::fs::{self, OpenOptions};
use std::hash::{BuildHasher as _, Hasher as _};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use rustix::fs::{FallocateFlags, FlockOperation};
use rustix::io::Errno;

use super::{BLOCK, File, FileSystem, Lock};

/// The errors with which a file system reports that it does not support `fallocate`.
const NO_FALLOCATE: [Errno; 4] = [Errno::OPNOTSUPP, Errno::NOTSUP, Errno::NOSYS, Errno::INVAL];

/// The errors from the sync of a directory in which this process cannot have created an entry, such
/// as the parent of a mount point on a read-only file system.
const FOREIGN_DIRECTORY: [io::ErrorKind; 4] = [
    io::ErrorKind::PermissionDenied,
    io::ErrorKind::ReadOnlyFilesystem,
    io::ErrorKind::InvalidInput,
    io::ErrorKind::Unsupported,
];

/// The buffer for preallocating without `fallocate`.
static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];

/// The chunk size of a throttled write: about 1 ms of disk time.
const THROTTLED_CHUNK_BYTES: usize = 512 * 1024;
/// Chunks below this size are not followed by a pause.
const THROTTLED_MIN_BYTES: usize = 64 * 1024;
/// The longest pause between chunks. If a chunk takes longer, the disk is slow, or so busy that the
/// log will soon need the file being written.
const MAX_THROTTLE_DELAY: Duration = Duration::from_millis(10);

/// The operating system's file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealFileSystem;

pub(super) struct RealFile {
    file: fs::File,
    /// An `O_DIRECT` handle of the same file, opened on first use, if supported.
    direct: OnceLock<Option<fs::File>>,
}

struct RealLock {
    file: fs::File,
}

impl Lock for RealLock {}

impl Drop for RealLock {
    fn drop(&mut self) {
        // Closing the file is not enough: a child that another thread is spawning shares the
        // descriptor, and with it the lock, until it calls `exec`.
        let _ = rustix::fs::flock(&self.file, FlockOperation::Unlock);
    }
}

impl FileSystem for RealFileSystem {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        if dir.is_dir() {
            return match self.sync_dir(&dir.join("..")) {
                Err(error) if FOREIGN_DIRECTORY.contains(&error.kind()) => Ok(()),
                synced => synced,
            };
        }
        let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
        if let Some(parent) = parent {
            self.create_dir_all(parent)?;
        }
        match fs::create_dir(dir) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => (),
        }
        self.sync_dir(parent.unwrap_or(Path::new(".")))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if entry.file_type()?.is_file()
                && let Ok(name) = entry.file_name().into_string()
            {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path)?;
        Ok(Arc::new(RealFile::from(file)))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        Ok(Arc::new(RealFile::from(file)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        // `sync_all` is F_FULLFSYNC on macOS and fsync elsewhere.
        fs::File::open(dir)?.sync_all()
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn Lock>>> {
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        lock_file(file)
    }

    fn nonce(&self) -> u64 {
        // The standard library seeds each `RandomState` from the operating system's randomness.
        RandomState::new().build_hasher().finish()
    }
}

pub(super) fn lock_file(file: fs::File) -> io::Result<Option<Box<dyn Lock>>> {
    match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Some(Box::new(RealLock { file }))),
        Err(Errno::WOULDBLOCK) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

impl File for RealFile {
    /// Does not fill the buffer with zeros first.
    fn read_vec(&self, len: usize, position: u64) -> io::Result<Vec<u8>> {
        let mut buffer = Vec::with_capacity(len);
        while buffer.len() < len {
            let at = position + buffer.len() as u64;
            match rustix::io::pread(&self.file, rustix::buffer::spare_capacity(&mut buffer), at) {
                Ok(0) => break,
                Ok(_) | Err(Errno::INTR) => (),
                Err(error) => return Err(error.into()),
            }
        }
        buffer.truncate(len);
        Ok(buffer)
    }

    #[cfg(target_os = "linux")]
    fn evict(&self) {
        // Without the hint, reads are still correct.
        let _ = rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed);
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.file.read_at(&mut buffer[filled..], position + filled as u64) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => (),
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    fn write_at(&self, bytes: &[u8], position: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, position)
    }

    fn write_blocks(&self, bytes: &[u8], position: u64) -> io::Result<()> {
        if is_block_aligned(bytes, position)
            && let Some(direct) = self.direct.get_or_init(|| open_direct(&self.file))
        {
            match direct.write_all_at(bytes, position) {
                // The disk needs a larger alignment; fall back to a buffered write.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => (),
                outcome => return outcome,
            }
        }
        self.file.write_all_at(bytes, position)
    }

    fn write_unhurried(&self, bytes: &[u8], position: u64) -> io::Result<()> {
        let mut at = position;
        for chunk in bytes.chunks(THROTTLED_CHUNK_BYTES) {
            self.write_blocks(chunk, at)?;
            at += chunk.len() as u64;
            if chunk.len() >= THROTTLED_MIN_BYTES {
                self.sync_and_pause()?;
            }
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        // fdatasync on Linux; F_FULLFSYNC on macOS, where fsync leaves data in the drive's cache.
        self.file.sync_data()
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let current_len = self.file.metadata()?.len();
        if current_len >= len {
            return Ok(());
        }
        match rustix::fs::fallocate(&self.file, FallocateFlags::empty(), 0, len) {
            Ok(()) => Ok(()),
            Err(error) if NO_FALLOCATE.contains(&error) => self.write_zeros(current_len, len),
            Err(error) => Err(error.into()),
        }
    }
}

impl From<fs::File> for RealFile {
    fn from(file: fs::File) -> Self {
        Self { file, direct: OnceLock::new() }
    }
}

fn is_block_aligned(bytes: &[u8], position: u64) -> bool {
    let addresses = [bytes.as_ptr().addr() as u64, bytes.len() as u64, position];
    addresses.iter().all(|address| address.is_multiple_of(BLOCK))
}

/// Reopens a file with `O_DIRECT`. Reads through `file` still see direct writes, because the kernel
/// invalidates the affected pages.
#[cfg(target_os = "linux")]
fn open_direct(file: &fs::File) -> Option<fs::File> {
    use std::os::fd::AsRawFd as _;
    use std::os::unix::fs::OpenOptionsExt as _;

    let flags = rustix::fs::OFlags::DIRECT.bits().cast_signed();
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    OpenOptions::new().write(true).custom_flags(flags).open(path).ok()
}

#[cfg(not(target_os = "linux"))]
fn open_direct(_: &fs::File) -> Option<fs::File> {
    None
}

impl RealFile {
    /// Syncs and then sleeps for as long as that took, so the write uses about 50% of the disk's
    /// time.
    #[expect(clippy::disallowed_methods, reason = "throttles a background thread")]
    fn sync_and_pause(&self) -> io::Result<()> {
        let start = Instant::now();
        self.file.sync_data()?;
        std::thread::sleep(start.elapsed().min(MAX_THROTTLE_DELAY));
        Ok(())
    }

    /// Preallocates by writing zeros.
    fn write_zeros(&self, from: u64, to: u64) -> io::Result<()> {
        let mut position = from;
        while position < to {
            let len = usize::try_from(to - position).unwrap_or(usize::MAX).min(ZEROS.len());
            self.file.write_all_at(&ZEROS[..len], position)?;
            position += len as u64;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocate_zero_fills_and_keeps_content() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealFileSystem.create(&dir.path().join("f")).unwrap();
        file.write_at(b"abc", 0).unwrap();
        file.allocate(100_000).unwrap();
        assert_eq!(file.size().unwrap(), 100_000);
        let mut buffer = [1; 8];
        assert_eq!(file.read_at(&mut buffer, 0).unwrap(), 8);
        assert_eq!(&buffer, b"abc\0\0\0\0\0");
        assert_eq!(file.read_at(&mut buffer, 99_996).unwrap(), 4);
    }

    #[test]
    fn throttled_write_stores_all_bytes() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealFileSystem.create(&dir.path().join("f")).unwrap();
        let bytes: Vec<u8> =
            (0..2 * THROTTLED_CHUNK_BYTES + 7).map(|at| (at % 251) as u8).collect();
        file.write_unhurried(&bytes, 3).unwrap();
        let mut back = vec![0; bytes.len() + 1];
        assert_eq!(file.read_at(&mut back, 3).unwrap(), bytes.len());
        assert_eq!(back[..bytes.len()], bytes);
    }

    #[test]
    fn lock_is_exclusive_until_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let guard = RealFileSystem.lock(&path).unwrap();
        assert!(guard.is_some());
        assert!(RealFileSystem.lock(&path).unwrap().is_none());
        drop(guard);
        assert!(RealFileSystem.lock(&path).unwrap().is_some());
    }

    #[test]
    fn missing_parents_are_created() {
        let dir = tempfile::tempdir().unwrap();
        let nested = dir.path().join("a/b/c");
        RealFileSystem.create_dir_all(&nested).unwrap();
        RealFileSystem.create_dir_all(&nested).unwrap();
        assert!(RealFileSystem.list(&nested).unwrap().is_empty());
    }

    #[test]
    fn lock_is_released_while_duplicate_descriptor_is_open() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let file = fs::File::create(&path).unwrap();
        rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive).unwrap();
        let _inherited = file.try_clone().unwrap();
        assert!(RealFileSystem.lock(&path).unwrap().is_none());
        drop(RealLock { file });
        assert!(RealFileSystem.lock(&path).unwrap().is_some());
    }
}
