//! Writes the copy under a temporary name, reads it back, and finally moves it into place.

use std::fs::File;
use std::io::BufWriter;
use std::path::{Path, PathBuf};

use storage::data_dir::RestoreTarget;
use tempfile::NamedTempFile;

use super::error::MigrationError;
use super::progress::Progress;
use super::snapshot_file::check_disk_space;
use crate::backup;
use crate::backup::restore::{InitialCluster, Restore};
use crate::state_machine::GROUP;
use crate::store::Store;

#[derive(Clone, Debug)]
pub(crate) enum Destination {
    /// The data directory of a single node, or of one member of `cluster`.
    DataDir { dir: PathBuf, cluster: Option<InitialCluster> },
    /// A backup file.
    Backup(PathBuf),
}

/// An unfinished destination, which is removed when it is dropped.
pub(super) enum Staged {
    DataDir { dir: PathBuf, target: RestoreTarget, restore: Restore },
    Backup { path: PathBuf, file: NamedTempFile },
}

impl Staged {
    /// Fails if the destination has data or cannot be written.
    pub(super) fn prepare(destination: &Destination) -> Result<Self, MigrationError> {
        match destination.clone() {
            Destination::DataDir { dir, cluster } => {
                // The imported store is already bumped and compacted.
                let restore = Restore { cluster, bump_revision: Some(0), mark_compacted: false };
                Ok(Self::DataDir { target: RestoreTarget::prepare(&dir)?, dir, restore })
            }
            Destination::Backup(path) if path.symlink_metadata().is_ok() => {
                Err(MigrationError::OutputExists(path))
            }
            Destination::Backup(path) => {
                // Only the owner can read the file, which has password hashes.
                let file = NamedTempFile::with_prefix_in(".migrate-", parent(&path));
                Ok(Self::Backup {
                    file: file.map_err(MigrationError::file("create", &path))?,
                    path,
                })
            }
        }
    }

    /// Returns a directory for temporary files on the destination's disk.
    pub(super) fn scratch_dir(&self) -> &Path {
        match self {
            Self::DataDir { target, .. } => target.path(),
            Self::Backup { path, .. } => parent(path),
        }
    }

    /// Writes the store durably, and returns the store that the written files decode to.
    pub(super) async fn write(
        &mut self,
        store: Store,
        progress: &mut Progress,
    ) -> Result<Store, MigrationError> {
        check_disk_space(self.scratch_dir(), store.used_bytes())?;
        progress.start("writing the copy", None)?;
        let (path, checksum, copy) = match self {
            Self::DataDir { dir, target, restore } => {
                let failed = |source| MigrationError::Initialize { dir: dir.clone(), source };
                let imported = backup::checksum(&store);
                let written = restore.write(store, &imported, target.path()).await;
                let checksum = backup::checksum(&written.map_err(failed)?);
                progress.start("reading the copy back", None)?;
                let snapshot = raft_node::read_restored(target.path(), GROUP).map_err(failed)?;
                (dir, checksum, snapshot.and_then(|bytes| Store::decode(&bytes).ok()))
            }
            Self::Backup { path, file } => {
                let checksum = backup::write_file(&store, BufWriter::new(file.as_file()))
                    .and_then(|checksum| file.as_file().sync_all().map(|()| checksum))
                    .map_err(MigrationError::file("write", path))?;
                drop(store);
                progress.start("reading the copy back", None)?;
                let bytes = std::fs::read(file).map_err(MigrationError::file("read", path))?;
                (path, checksum, backup::read(&bytes).ok())
            }
        };
        let copy = copy.filter(|copy| backup::checksum(copy) == checksum);
        copy.ok_or_else(|| MigrationError::ReadBack(path.clone()))
    }

    pub(super) fn commit(self) -> Result<(), MigrationError> {
        match self {
            Self::DataDir { target, .. } => Ok(target.commit()?),
            Self::Backup { path, file } => {
                let failed = MigrationError::file("create", &path);
                file.persist_noclobber(&path).map_err(|error| failed(error.error))?;
                File::open(parent(&path)).and_then(|dir| dir.sync_all()).map_err(failed)
            }
        }
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
