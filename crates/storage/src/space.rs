//! Free disk space, and a reserve file that holds some of it back.
//!
//! Reclaiming space needs space: a snapshot or a compaction is written before the files that it
//! replaces are removed.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use runtime::simulation;
use rustix::fs::FallocateFlags;

const SIMULATED_DISK_BYTES: u64 = 1 << 40;

/// Bytes that an unprivileged process can still write to the file system that holds `path`.
///
/// # Errors
///
/// Fails if `path` is not accessible.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    Ok(disk_space(path)?.available)
}

/// The size and the free space of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskSpace {
    /// The space that an unprivileged process can still write.
    pub available: u64,
    /// The size of the file system.
    pub total: u64,
}

/// Measures the file system that holds `path`. A simulated disk always reports ample space.
///
/// # Errors
///
/// Fails if `path` is not accessible.
pub fn disk_space(path: &Path) -> io::Result<DiskSpace> {
    if simulation::is_active() {
        return Ok(DiskSpace { available: SIMULATED_DISK_BYTES, total: SIMULATED_DISK_BYTES });
    }
    let stats = rustix::fs::statvfs(path)?;
    let available = stats.f_bavail.saturating_mul(stats.f_frsize);
    let total = stats.f_blocks.saturating_mul(stats.f_frsize);
    Ok(DiskSpace { available, total })
}

/// The file `reserve` in a data directory. It has no content, only allocated blocks, which a node
/// releases when its disk is full. A simulated node has no reserve.
#[derive(Debug)]
pub struct SpaceReserve {
    path: PathBuf,
    bytes: u64,
}

impl SpaceReserve {
    /// A reserve of `bytes` in `data_dir`. Nothing is allocated before [`acquire`](Self::acquire).
    #[must_use]
    pub fn new(data_dir: &Path, bytes: u64) -> Self {
        Self { path: data_dir.join("reserve"), bytes }
    }

    /// The size of the reserve when it is allocated.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Bytes that [`release`](Self::release) would free.
    #[must_use]
    pub fn held_bytes(&self) -> u64 {
        if simulation::is_active() {
            return 0;
        }
        fs::metadata(&self.path).map_or(0, |metadata| metadata.blocks() * 512)
    }

    /// Allocates the reserve, unless it exists or would take more than half of the free space. A
    /// failure is not an error: the node works without a reserve.
    pub fn acquire(&self) {
        let has_space = || {
            let free = self.path.parent().and_then(|dir| free_bytes(dir).ok());
            free.is_some_and(|free| free / 2 >= self.bytes)
        };
        if simulation::is_active() || self.bytes == 0 || self.held_bytes() > 0 || !has_space() {
            return;
        }
        let allocate = |file: File| {
            rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, self.bytes)
                .map_err(io::Error::from)
        };
        if let Err(error) = File::create(&self.path).and_then(allocate) {
            tracing::debug!(%error, "cannot allocate the disk space reserve");
            let _ = fs::remove_file(&self.path);
        }
    }

    /// Returns the reserve to the file system.
    pub fn release(&self) {
        if !simulation::is_active() && fs::remove_file(&self.path).is_ok() {
            tracing::info!("released the disk space reserve");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserve_is_found_again_after_restart_and_released() {
        let dir = tempfile::tempdir().unwrap();
        SpaceReserve::new(dir.path(), 1 << 20).acquire();
        let reserve = SpaceReserve::new(dir.path(), 1 << 20);
        assert!(reserve.held_bytes() >= 1 << 20);
        reserve.release();
        assert_eq!(reserve.held_bytes(), 0);
    }

    #[test]
    fn reserve_larger_than_free_space_is_not_allocated() {
        let dir = tempfile::tempdir().unwrap();
        SpaceReserve::new(dir.path(), u64::MAX).acquire();
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    }
}
