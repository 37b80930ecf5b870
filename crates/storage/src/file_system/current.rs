//! The file system of the current node, and whole-file operations on it.
//!
//! Outside a simulation, the reads use the standard library, because [`FileSystem::open`] needs the
//! permission to write.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use super::{FileSystem, RealFileSystem};

/// Returns the file system that holds the current node's data directory.
#[must_use]
pub fn file_system() -> Arc<dyn FileSystem> {
    simulated().unwrap_or_else(|| Arc::new(RealFileSystem))
}

#[inline]
fn simulated() -> Option<Arc<dyn FileSystem>> {
    let host = runtime::simulation::host()?;
    let file_system = host.file_system().downcast_ref::<Arc<dyn FileSystem>>();
    Some(Arc::clone(file_system.expect("a simulated host has an `Arc<dyn FileSystem>`")))
}

/// Returns the contents of a file.
pub fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let Some(file_system) = simulated() else { return fs::read(path) };
    let file = file_system.open(path)?;
    let len = usize::try_from(file.size()?).map_err(io::Error::other)?;
    file.read_vec(len, 0)
}

/// Returns true if `path` is a file or a directory.
#[must_use]
pub fn exists(path: &Path) -> bool {
    let Some(file_system) = simulated() else { return path.exists() };
    file_system.open(path).is_ok() || file_system.list(path).is_ok()
}

/// Returns true if `path` is a file, or a directory that is not empty.
pub(crate) fn is_present(path: &Path) -> io::Result<bool> {
    if let Some(file_system) = simulated() {
        let has_files = file_system.list(path).is_ok_and(|names| !names.is_empty());
        return Ok(has_files || file_system.open(path).is_ok());
    }
    if path.is_dir() { Ok(path.read_dir()?.next().is_some()) } else { path.try_exists() }
}

/// Returns the length of a file in bytes.
pub fn file_size(path: &Path) -> io::Result<u64> {
    match simulated() {
        None => Ok(fs::metadata(path)?.len()),
        Some(file_system) => file_system.open(path)?.size(),
    }
}

/// Replaces a file atomically and durably, through a temporary file with the extension `new`.
pub fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    file_system().replace_file(path, bytes)
}

/// Like [`replace_file`], but without a sync. A power loss can leave the file outdated or corrupt.
pub fn replace_file_unsynced(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let file_system = file_system();
    let temporary = path.with_extension("new");
    file_system.create(&temporary)?.write_at(bytes, 0)?;
    file_system.rename(&temporary, path)
}
