//! The file or stream that receives a downloaded backup.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use rustix::fs::{AtFlags, CWD, Mode, OFlags};
use tempfile::TempPath;

/// The kernel's limit on a chain of symbolic links.
const MAX_LINKS: usize = 40;

/// An open download target. Dropping it without [`commit`](Self::commit) changes no regular file.
#[derive(Debug)]
pub(crate) struct Destination {
    file: File,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    Stdout,
    /// A pipe, a device or an inherited file descriptor, which cannot be replaced.
    Stream,
    /// A temporary file in the directory of `target`. It has a name only if the file system lacks
    /// `O_TMPFILE`; without a name, even SIGKILL leaves nothing behind.
    Replacement {
        target: PathBuf,
        name: Option<TempPath>,
    },
}

impl Destination {
    pub(super) fn open(path: &Path) -> anyhow::Result<Self> {
        if path.as_os_str() == "-" {
            return Ok(Self { file: stdout()?, kind: Kind::Stdout });
        }
        let existing = match fs::metadata(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            metadata => Some(metadata?),
        };
        let has_file_name =
            path.file_name().is_some() && !path.as_os_str().as_bytes().ends_with(b"/");
        if !has_file_name || existing.as_ref().is_some_and(fs::Metadata::is_dir) {
            bail!("the path names a directory; pass the name of a file");
        }
        let target = follow_links(path)?;
        match existing {
            Some(metadata) if !metadata.is_file() || is_descriptor(&target) => {
                Self::stream(path, &metadata)
            }
            _ => Self::replacement(target),
        }
    }

    fn stream(path: &Path, metadata: &fs::Metadata) -> anyhow::Result<Self> {
        let stdout = stdout()?;
        let own = stdout.metadata()?;
        if (own.dev(), own.ino()) == (metadata.dev(), metadata.ino()) {
            return Ok(Self { file: stdout, kind: Kind::Stdout });
        }
        Ok(Self { file: File::options().append(true).open(path)?, kind: Kind::Stream })
    }

    fn replacement(target: PathBuf) -> anyhow::Result<Self> {
        let dir = directory(&target);
        let (file, name) = if let Some(file) = create_unnamed(dir) {
            (file, None)
        } else {
            let named = temporary_name().tempfile_in(dir);
            let named = named.map_err(|error| io::Error::from(error.kind()));
            let (file, name) = named
                .with_context(|| format!("cannot create a file in {}", dir.display()))?
                .into_parts();
            (file, Some(name))
        };
        Ok(Self { file, kind: Kind::Replacement { target, name } })
    }

    pub(super) const fn is_stdout(&self) -> bool {
        matches!(self.kind, Kind::Stdout)
    }

    /// Returns true if a file would remain if the process were killed.
    pub(super) const fn has_temporary_name(&self) -> bool {
        matches!(self.kind, Kind::Replacement { name: Some(_), .. })
    }

    /// Creates an unnamed file for a part of the backup, next to the target if that is a file.
    pub(crate) fn spool(&self) -> anyhow::Result<File> {
        let dir = match &self.kind {
            Kind::Replacement { target, .. } => directory(target).to_owned(),
            Kind::Stdout | Kind::Stream => std::env::temp_dir(),
        };
        let file = tempfile::tempfile_in(&dir);
        file.with_context(|| format!("cannot create a file in {}", dir.display()))
    }

    pub(crate) fn write(&mut self, chunk: &[u8]) -> anyhow::Result<()> {
        let chunk = crate::terminal::safe_for(&self.file, chunk);
        self.file.write_all(&chunk).context("cannot write the file")
    }

    /// Makes the backup durable and replaces the target atomically.
    pub(super) fn commit(self) -> anyhow::Result<()> {
        if self.file.metadata()?.is_file() {
            self.file.sync_all().context("cannot sync the file")?;
        }
        let Kind::Replacement { target, name } = self.kind else { return Ok(()) };
        let dir = directory(&target);
        let name = match name {
            Some(name) => name,
            None => link(&self.file, dir).context("cannot link the file into its directory")?,
        };
        name.persist(&target).map_err(|failed| failed.error).context("cannot replace the file")?;
        match File::open(dir) {
            // A directory that may be written but not read cannot be opened for a sync.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
            dir => dir.and_then(|dir| dir.sync_all()).context("cannot sync the directory"),
        }
    }
}

fn stdout() -> io::Result<File> {
    io::stdout().as_fd().try_clone_to_owned().map(File::from)
}

fn directory(file: &Path) -> &Path {
    file.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Follows symbolic links up to a file, which need not exist, or up to a file descriptor.
fn follow_links(path: &Path) -> io::Result<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..MAX_LINKS {
        if !path.is_symlink() || is_descriptor(&path) {
            break;
        }
        path = directory(&path).join(path.read_link()?);
    }
    Ok(path)
}

/// Returns true for an entry of `/proc/PID/fd`, which `/dev/stdout` and `/dev/fd/N` lead to.
fn is_descriptor(path: &Path) -> bool {
    directory(path).canonicalize().is_ok_and(|dir| dir.starts_with("/proc") && dir.ends_with("fd"))
}

fn temporary_name() -> tempfile::Builder<'static, 'static> {
    let mut builder = tempfile::Builder::new();
    builder.prefix(".quartet-snapshot-").suffix(".part");
    builder
}

/// Creates a private file without a name, if it can be given one later.
fn create_unnamed(dir: &Path) -> Option<File> {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(dir, flags, Mode::RUSR | Mode::WUSR).ok()?);
    descriptor_path(&file).exists().then_some(file)
}

/// Gives an unnamed file a unique name in `dir`.
fn link(file: &File, dir: &Path) -> io::Result<TempPath> {
    let source = descriptor_path(file);
    let linked = temporary_name().make_in(dir, |name| {
        Ok(rustix::fs::linkat(CWD, &source, CWD, name, AtFlags::SYMLINK_FOLLOW)?)
    });
    Ok(linked?.into_temp_path())
}

fn descriptor_path(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn save(path: &Path, content: &str) {
        let mut destination = Destination::open(path).unwrap();
        destination.write(content.as_bytes()).unwrap();
        destination.commit().unwrap();
    }

    #[test]
    fn existing_file_is_replaced_only_on_commit_and_becomes_private() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("backup");
        fs::write(&path, "old").unwrap();
        Destination::open(&path).unwrap().write(b"partial").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "old");
        save(&path, "new");
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
        assert_eq!(dir.path().read_dir().unwrap().count(), 1);
    }

    #[test]
    fn symbolic_link_is_kept_and_its_target_written() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("latest");
        std::os::unix::fs::symlink("real", &link).unwrap();
        for content in ["created", "replaced"] {
            save(&link, content);
            assert!(link.is_symlink());
            assert_eq!(fs::read_to_string(dir.path().join("real")).unwrap(), content);
        }
    }

    #[test]
    fn directory_or_missing_parent_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        for (path, reason) in
            [(".", "names a directory"), ("new/", "names a directory"), ("a/b", "cannot create")]
        {
            let error = Destination::open(&dir.path().join(path)).unwrap_err();
            assert!(error.to_string().contains(reason), "{path}: {error}");
        }
    }

    #[test]
    fn file_descriptor_is_written_in_place() {
        let redirected = tempfile::NamedTempFile::new().unwrap();
        let inode = redirected.path().metadata().unwrap().ino();
        save(&descriptor_path(redirected.as_file()), "backup");
        assert_eq!(redirected.path().metadata().unwrap().ino(), inode);
        assert_eq!(fs::read_to_string(redirected.path()).unwrap(), "backup");
    }
}
