//! An archive in a directory.
//!
//! This does not use the `LocalFileSystem` of `object_store`. That creates files which all users can
//! read, and it can neither list nor delete the temporary files that a crash leaves. An archive holds
//! secrets, and its retention must remove those files.

use std::fs::{self, DirBuilder, DirEntry, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, path};

use anyhow::{Context as _, Result, ensure};
use async_trait::async_trait;
use bytes::Bytes;
use tempfile::NamedTempFile;

use super::{Creation, FileEntry, Storage, lacks_space};

/// The folder in which a file is written before it gets its name.
const STAGING_FOLDER: &str = "incomplete";
const STAGING_PREFIX: &str = "quartet-write-";
/// The age at which a staged file belongs to no running write.
const STAGING_TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) struct Directory {
    root: PathBuf,
}

impl Directory {
    pub(crate) fn open(root: &Path) -> Result<Self> {
        let metadata = fs::metadata(root)
            .with_context(|| format!("cannot open the archive {}", root.display()))?;
        ensure!(metadata.is_dir(), "the archive {} is not a directory", root.display());
        Ok(Self { root: root.to_owned() })
    }

    pub(crate) fn create_root(root: &Path) -> Result<()> {
        path::absolute(root)
            .and_then(|root| create_folder(Path::new("/"), &root))
            .with_context(|| format!("cannot create the archive {}", root.display()))
    }

    /// Calls `operation` with the root and the full path, on a thread that may block.
    async fn blocking<T: Send + 'static>(
        &self,
        verb: &str,
        path: &str,
        operation: impl FnOnce(&Path, &Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let root = self.root.clone();
        let full_path = root.join(path);
        let outcome =
            runtime::spawn_blocking("archive_file", move || operation(&root, &full_path)).await?;
        outcome.with_context(|| format!("cannot {verb} {}", self.root.join(path).display()))
    }
}

#[async_trait]
impl Storage for Directory {
    async fn create(&self, path: &str, content: Bytes) -> Result<Creation> {
        self.blocking("write", path, move |root, path| {
            let created = stage(root, path, &content)
                .and_then(|file| file.persist_noclobber(path).map_err(|failed| failed.error));
            let is_taken = |error: &io::Error| {
                (error.kind() == ErrorKind::AlreadyExists || lacks_space(error)) && path.exists()
            };
            let creation = match created {
                Ok(_) => Creation::Created,
                Err(error) if is_taken(&error) => Creation::AlreadyExists,
                Err(error) => return Err(error),
            };
            // Also for an existing file, whose writer may have crashed before this step.
            sync_parent(path)?;
            Ok(creation)
        })
        .await
    }

    async fn replace(&self, path: &str, content: Bytes) -> Result<()> {
        self.blocking("write", path, move |root, path| {
            stage(root, path, &content)?.persist(path)?;
            sync_parent(path)
        })
        .await
    }

    async fn read(&self, path: &str) -> Result<Option<Bytes>> {
        let content = self.blocking("read", path, |_, path| if_found(fs::read(path))).await?;
        Ok(content.map(Bytes::from))
    }

    async fn files_after(&self, folder: &str, after: &str) -> Result<Vec<FileEntry>> {
        let after = after.to_owned();
        self.blocking("list", folder, move |_, folder| {
            let mut files = Vec::new();
            for entry in entries(folder)? {
                let entry = entry?;
                let name = name_of(&entry);
                if name <= after {
                    continue;
                }
                let metadata = if_found(fs::metadata(entry.path()))?;
                if let Some(metadata) = metadata.filter(fs::Metadata::is_file) {
                    files.push(FileEntry { name, bytes: metadata.len() });
                }
            }
            Ok(files)
        })
        .await
    }

    async fn folders(&self, folder: &str) -> Result<Vec<String>> {
        self.blocking("list", folder, |_, folder| {
            let mut folders = Vec::new();
            for entry in entries(folder)? {
                let entry = entry?;
                if entry.path().is_dir() {
                    folders.push(name_of(&entry));
                }
            }
            Ok(folders)
        })
        .await
    }

    async fn delete(&self, folder: &str, names: Vec<String>) -> Result<()> {
        self.blocking("delete from", folder, move |root, folder| {
            for name in names {
                if_found(fs::remove_file(folder.join(name)))?;
            }
            // A deleted manifest must not reappear after its files are gone.
            if let Some(directory) = if_found(File::open(folder))? {
                directory.sync_all()?;
            }
            // A folder directly below the root stays, because a concurrent write may need it.
            if folder.parent() == Some(root) {
                return Ok(());
            }
            match if_found(fs::remove_dir(folder)) {
                Err(error) if error.kind() != ErrorKind::DirectoryNotEmpty => Err(error),
                _ => Ok(()),
            }
        })
        .await
    }

    async fn remove_incomplete_writes(&self) -> Result<()> {
        self.blocking("clean", STAGING_FOLDER, |_, folder| {
            for entry in entries(folder)? {
                let entry = entry?;
                let Some(metadata) = if_found(entry.metadata())? else { continue };
                let age = metadata.modified()?.elapsed().unwrap_or_default();
                if age > STAGING_TIMEOUT && name_of(&entry).starts_with(STAGING_PREFIX) {
                    if_found(fs::remove_file(entry.path()))?;
                }
            }
            Ok(())
        })
        .await
    }
}

impl fmt::Display for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.root.display().fmt(f)
    }
}

/// Writes and syncs a temporary file, and creates the folder of `path`.
fn stage(root: &Path, path: &Path, content: &[u8]) -> io::Result<NamedTempFile> {
    let staging = root.join(STAGING_FOLDER);
    create_folder(root, &staging)?;
    let mut file = tempfile::Builder::new().prefix(STAGING_PREFIX).tempfile_in(staging)?;
    file.write_all(content)?;
    file.as_file().sync_all()?;
    create_folder(root, path.parent().unwrap_or(root))?;
    Ok(file)
}

/// Durably creates `folder` and its parents. It never creates `root`, whose volume may be unmounted.
fn create_folder(root: &Path, folder: &Path) -> io::Result<()> {
    if folder == root || folder.is_dir() {
        return Ok(());
    }
    create_folder(root, folder.parent().unwrap_or(root))?;
    match DirBuilder::new().mode(0o700).create(folder) {
        Err(error) if !folder.is_dir() => Err(error),
        _ => sync_parent(folder),
    }
}

fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
}

fn entries(folder: &Path) -> io::Result<impl Iterator<Item = io::Result<DirEntry>>> {
    Ok(if_found(fs::read_dir(folder))?.into_iter().flatten())
}

fn name_of(entry: &DirEntry) -> String {
    entry.file_name().to_string_lossy().into_owned()
}

fn if_found<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;
    use std::time::UNIX_EPOCH;

    use super::*;

    #[tokio::test]
    async fn file_is_created_once_is_private_and_takes_its_folder_along() {
        let root = tempfile::tempdir().unwrap();
        let storage = Directory::open(root.path()).unwrap();
        assert_eq!(storage.create("a/b/c", "one".into()).await.unwrap(), Creation::Created);
        assert_eq!(storage.create("a/b/c", "two".into()).await.unwrap(), Creation::AlreadyExists);
        assert_eq!(storage.read("a/b/c").await.unwrap().unwrap(), "one");
        let mode = fs::metadata(root.path().join("a/b/c")).unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0);

        storage.replace("a/b/c", "three".into()).await.unwrap();
        assert_eq!(storage.files("a/b").await.unwrap(), [FileEntry { name: "c".into(), bytes: 5 }]);
        assert_eq!(storage.files_after("a/b", "c").await.unwrap(), []);
        assert_eq!(storage.folders("a").await.unwrap(), ["b"]);
        assert_eq!(storage.files(STAGING_FOLDER).await.unwrap(), []);

        storage.delete("a/b", vec!["c".into(), "missing".into()]).await.unwrap();
        assert_eq!(storage.read("a/b/c").await.unwrap(), None);
        assert!(storage.folders("a").await.unwrap().is_empty());
    }

    #[tokio::test]
    async fn only_old_staged_files_are_removed() {
        let root = tempfile::tempdir().unwrap();
        let storage = Directory::open(root.path()).unwrap();
        let staged = || stage(root.path(), &root.path().join("a"), b"x").unwrap();
        let old = staged();
        let recent = staged();
        old.as_file().set_modified(UNIX_EPOCH).unwrap();
        storage.remove_incomplete_writes().await.unwrap();
        assert!(!old.path().exists());
        assert!(recent.path().exists());
    }

    #[tokio::test]
    async fn write_fails_if_root_has_disappeared() {
        let root = tempfile::tempdir().unwrap();
        let storage = Directory::open(root.path()).unwrap();
        root.close().unwrap();
        assert!(storage.create("a/b", "one".into()).await.is_err());
    }
}
