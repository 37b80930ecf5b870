//! Staging area for a restore.

use std::ffi::OsString;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::{DataDirError, STAGING};
use crate::{FileSystem as _, RealFileSystem};

/// Entries that file systems and storage servers put into an empty volume.
const VOLUME_ENTRIES: [&str; 3] = ["lost+found", ".snapshot", ".zfs"];

/// An empty data directory that is being filled from a backup.
///
/// The restore writes into a subdirectory and then moves its entries up. The data directory itself
/// is never renamed, so it can be a mount point or a symbolic link, and it keeps its owner and mode.
/// Dropping the target without [`commit`](Self::commit) removes what the restore wrote.
#[derive(Debug)]
pub struct RestoreTarget {
    dir: PathBuf,
    staging: PathBuf,
    /// Set if `dir` did not exist before.
    is_created: bool,
    /// Cleared when the commit starts: from then on the staging directory marks a partial result.
    removes_on_drop: bool,
    /// Excludes concurrent restores.
    _lock: File,
}

impl RestoreTarget {
    /// Checks that `dir` is empty or does not exist, and creates the staging directory in it. The
    /// staging directory of an interrupted restore is replaced.
    ///
    /// # Errors
    ///
    /// Fails if `dir` contains data, is being restored into, or cannot be written.
    pub fn prepare(dir: &Path) -> Result<Self, DataDirError> {
        let dir = dir.components().as_path().to_owned();
        let is_created = !dir.exists() && !dir.is_symlink();
        if is_created {
            RealFileSystem.create_dir_all(&dir).map_err(DataDirError::io("create", &dir))?;
        }
        let lock = File::open(&dir).map_err(DataDirError::io("open", &dir))?;
        // Some network file systems cannot lock a directory, which is no reason to fail a restore.
        if let Err(TryLockError::WouldBlock) = lock.try_lock() {
            return Err(DataDirError::RestoreRunning { dir });
        }
        let names = entries(&dir).map_err(DataDirError::io("list", &dir))?;
        let is_data =
            |name: &&OsString| *name != STAGING && !VOLUME_ENTRIES.iter().any(|own| name == own);
        if let Some(entry) = names.iter().filter(is_data).min() {
            return Err(DataDirError::NotEmpty { dir, entry: entry.to_string_lossy().into() });
        }
        let staging = dir.join(STAGING);
        match fs::remove_dir_all(&staging) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            removed => removed.map_err(DataDirError::io("remove", &staging))?,
        }
        RealFileSystem.create_dir_all(&staging).map_err(DataDirError::io("create", &staging))?;
        Ok(Self { dir, staging, is_created, removes_on_drop: true, _lock: lock })
    }

    /// The directory that the restore fills as if it were the data directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.staging
    }

    /// Moves the restored files into place. The caller must have synced and closed them.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be moved. A service then refuses to start on the directory.
    pub fn commit(mut self) -> Result<(), DataDirError> {
        self.removes_on_drop = false;
        let commit = || {
            for name in entries(&self.staging)? {
                fs::rename(self.staging.join(&name), self.dir.join(&name))?;
            }
            RealFileSystem.sync_dir(&self.dir)?;
            fs::remove_dir(&self.staging)?;
            RealFileSystem.sync_dir(&self.dir)
        };
        commit().map_err(DataDirError::io("move the restored files into", &self.dir))
    }
}

impl Drop for RestoreTarget {
    fn drop(&mut self) {
        // Failures are ignored: the next restore replaces a staging directory that remains.
        if self.removes_on_drop && fs::remove_dir_all(&self.staging).is_ok() && self.is_created {
            let _ = fs::remove_dir(&self.dir);
        }
    }
}

fn entries(dir: &Path) -> io::Result<Vec<OsString>> {
    dir.read_dir()?.map(|entry| Ok(entry?.file_name())).collect()
}

#[cfg(test)]
mod tests {
    use super::super::Manifest;
    use super::*;

    #[test]
    fn new_directory_symlink_and_empty_volume_are_accepted() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("volume/lost+found")).unwrap();
        fs::create_dir(root.path().join("real")).unwrap();
        std::os::unix::fs::symlink("real", root.path().join("link")).unwrap();
        for name in ["a/new/", "link/", "volume"] {
            let dir = root.path().join(name);
            let target = RestoreTarget::prepare(&dir).unwrap();
            fs::write(target.path().join("file"), name).unwrap();
            target.commit().unwrap();
            assert_eq!(fs::read_to_string(dir.join("file")).unwrap(), name);
            assert_eq!(Manifest::load(&dir).unwrap(), None);
        }
        assert!(root.path().join("link").is_symlink());
    }

    #[test]
    fn directory_with_data_is_rejected_and_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("node.json"), "{}").unwrap();
        let error = RestoreTarget::prepare(dir.path()).unwrap_err();
        assert!(matches!(error, DataDirError::NotEmpty { entry, .. } if entry == "node.json"));
        assert_eq!(entries(dir.path()).unwrap(), ["node.json"]);
    }

    #[test]
    fn running_restore_excludes_others_and_failure_leaves_nothing() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("new");
        let target = RestoreTarget::prepare(&dir).unwrap();
        fs::write(target.path().join("file"), "partial").unwrap();
        assert!(matches!(Manifest::load(&dir), Err(DataDirError::UnfinishedRestore { .. })));
        assert!(matches!(RestoreTarget::prepare(&dir), Err(DataDirError::RestoreRunning { .. })));
        drop(target);
        assert!(!dir.exists());
    }

    #[test]
    fn interrupted_restore_can_be_run_again() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join(STAGING).join("wal")).unwrap();
        RestoreTarget::prepare(dir.path()).unwrap().commit().unwrap();
        assert!(entries(dir.path()).unwrap().is_empty());
    }
}
