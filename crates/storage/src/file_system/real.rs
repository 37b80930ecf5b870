//! The operating system's files.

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

/// How file systems say that they cannot reserve space.
const NO_FALLOCATE: [Errno; 4] = [Errno::OPNOTSUPP, Errno::NOTSUP, Errno::NOSYS, Errno::INVAL];

/// Zeros are written in pieces of this size where space cannot be reserved otherwise.
static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];

/// What a disk is given at once of a write that nobody waits for: about a millisecond of its time.
const UNHURRIED_BYTES: usize = 512 * 1024;
/// Less of it needs no pause.
const UNHURRIED_MIN: usize = 64 * 1024;
/// The longest pause between two pieces. A disk that needs longer for one is slow, or busy enough
/// for the log to need what is being written here.
const PAUSE_MAX: Duration = Duration::from_millis(10);

/// The file system of the machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealFileSystem;

struct RealFile {
    file: fs::File,
    /// The same past the kernel's cache, if there is such a way. Made when first needed.
    direct: OnceLock<Option<fs::File>>,
}

struct RealLock {
    /// The lock belongs to the open file and goes with it.
    _file: fs::File,
}

impl Lock for RealLock {}

impl FileSystem for RealFileSystem {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        if dir.is_dir() {
            return Ok(());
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
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Some(Box::new(RealLock { _file: file }))),
            Err(Errno::WOULDBLOCK) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    fn nonce(&self) -> u64 {
        // The standard library seeds each `RandomState` from the operating system's randomness.
        RandomState::new().build_hasher().finish()
    }
}

impl File for RealFile {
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
        if are_blocks(bytes, position)
            && let Some(direct) = self.direct.get_or_init(|| open_direct(&self.file))
        {
            match direct.write_all_at(bytes, position) {
                // A disk with larger blocks.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => (),
                outcome => return outcome,
            }
        }
        self.file.write_all_at(bytes, position)
    }

    fn write_unhurried(&self, bytes: &[u8], position: u64) -> io::Result<()> {
        let mut at = position;
        for piece in bytes.chunks(UNHURRIED_BYTES) {
            self.write_blocks(piece, at)?;
            at += piece.len() as u64;
            if piece.len() >= UNHURRIED_MIN {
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
        let now = self.file.metadata()?.len();
        if now >= len {
            return Ok(());
        }
        match rustix::fs::fallocate(&self.file, FallocateFlags::empty(), 0, len) {
            Ok(()) => Ok(()),
            Err(error) if NO_FALLOCATE.contains(&error) => self.write_zeros(now, len),
            Err(error) => Err(error.into()),
        }
    }
}

impl From<fs::File> for RealFile {
    fn from(file: fs::File) -> Self {
        Self { file, direct: OnceLock::new() }
    }
}

fn are_blocks(bytes: &[u8], position: u64) -> bool {
    let addresses = [bytes.as_ptr().addr() as u64, bytes.len() as u64, position];
    addresses.iter().all(|address| address.is_multiple_of(BLOCK))
}

/// Opens a file once more, for writes that go past the kernel's cache. Reads through `file` still see
/// them: the kernel forgets what it had of their place.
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
    /// Takes half of the disk's time at most.
    #[expect(clippy::disallowed_methods, reason = "a thread of its own gives way to others")]
    fn sync_and_pause(&self) -> io::Result<()> {
        let begin = Instant::now();
        self.file.sync_data()?;
        std::thread::sleep(begin.elapsed().min(PAUSE_MAX));
        Ok(())
    }

    /// Reserves space by using it: not every file system knows fallocate.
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
    fn allocated_space_reads_as_zeros_and_what_was_written_stays() {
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
    fn an_unhurried_write_writes_all_of_it_where_it_belongs() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealFileSystem.create(&dir.path().join("f")).unwrap();
        let bytes: Vec<u8> = (0..2 * UNHURRIED_BYTES + 7).map(|at| (at % 251) as u8).collect();
        file.write_unhurried(&bytes, 3).unwrap();
        let mut back = vec![0; bytes.len() + 1];
        assert_eq!(file.read_at(&mut back, 3).unwrap(), bytes.len());
        assert_eq!(back[..bytes.len()], bytes);
    }

    #[test]
    fn a_lock_is_exclusive_until_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let held = RealFileSystem.lock(&path).unwrap();
        assert!(held.is_some());
        assert!(RealFileSystem.lock(&path).unwrap().is_none());
        drop(held);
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
}
