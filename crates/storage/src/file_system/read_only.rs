//! A view of the real file system that discards all changes, for a dry run of recovery.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use super::real::{RealFile, lock_file};
use super::{File, FileSystem, Lock, RealFileSystem};

/// Opens files for reading only, so it also works on a read-only mount.
pub(crate) struct ReadOnlyFileSystem;

/// An existing file, or an empty one in place of a new file.
struct ReadOnlyFile(Option<RealFile>);

/// Stands for the lock of a directory without a lock file.
struct NoLock;

impl Lock for NoLock {}

impl FileSystem for ReadOnlyFileSystem {
    fn create_dir_all(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        if dir.try_exists()? { RealFileSystem.list(dir) } else { Ok(Vec::new()) }
    }

    fn create(&self, _: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(ReadOnlyFile(None)))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(ReadOnlyFile(Some(fs::File::open(path)?.into()))))
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn Lock>>> {
        if path.try_exists()? {
            lock_file(fs::File::open(path)?)
        } else {
            Ok(Some(Box::new(NoLock)))
        }
    }

    fn nonce(&self) -> u64 {
        RealFileSystem.nonce()
    }
}

impl File for ReadOnlyFile {
    fn size(&self) -> io::Result<u64> {
        self.0.as_ref().map_or(Ok(0), File::size)
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        self.0.as_ref().map_or(Ok(0), |file| super::read_tolerant(file, buffer, position))
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn allocate(&self, _: u64) -> io::Result<()> {
        Ok(())
    }
}
