//! Atomic replacement of files, such as those that services reload while the CLI changes them.
//!
//! **Invariant:** a reader sees the complete old or the complete new content, also after a crash.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::Path;

use anyhow::Context as _;
use rustix::fs::{XattrFlags, fsetxattr, getxattr};
use tempfile::NamedTempFile;

/// The mode of a file with secrets.
pub(crate) const PRIVATE: u32 = 0o600;
/// The mode of a file without secrets.
pub const PUBLIC: u32 = 0o644;

const ACL_ATTRIBUTE: &str = "system.posix_acl_access";

/// Reads a text file in any encoding that the services accept.
pub(crate) fn read(path: &Path) -> anyhow::Result<String> {
    client::text_file::read_text(path).with_context(|| format!("cannot read {}", path.display()))
}

/// Creates a file with `mode`, or replaces one and keeps its owner, mode and ACL. Follows symlinks.
pub fn write(path: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
    let target = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    write_and_rename(&target, text, mode)
        .with_context(|| format!("cannot write {}", path.display()))
}

fn write_and_rename(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    let mut temporary = NamedTempFile::new_in(parent(path))?;
    temporary.write_all(text.as_bytes())?;
    if path.try_exists()? {
        copy_access(path, temporary.as_file())?;
    } else {
        temporary.as_file().set_permissions(Permissions::from_mode(mode))?;
    }
    temporary.as_file().sync_all()?;
    temporary.persist(path)?;
    File::open(parent(path))?.sync_all()
}

fn copy_access(from: &Path, to: &File) -> io::Result<()> {
    let metadata = fs::metadata(from)?;
    fchown(to, Some(metadata.uid()), Some(metadata.gid()))?;
    to.set_permissions(metadata.permissions())?;
    let mut acl = [0_u8; 4096];
    if let Ok(length) = getxattr(from, ACL_ATTRIBUTE, &mut acl[..]) {
        fsetxattr(to, ACL_ATTRIBUTE, &acl[..length], XattrFlags::empty())?;
    }
    Ok(())
}

/// Excludes other commands from the directory of `path` until the result is dropped. A lock on the
/// file would not survive its replacement. Returns `None` if the directory cannot be locked.
pub(crate) fn lock(path: &Path) -> Option<File> {
    let target = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let directory = File::open(parent(&target)).ok()?;
    directory.lock().ok()?;
    Some(directory)
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replacement_keeps_mode_and_symlink() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        let link = dir.path().join("link");
        write(&file, "old", 0o640).unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        write(&link, "new", PRIVATE).unwrap();
        assert!(link.is_symlink());
        assert_eq!(read(&file).unwrap(), "new");
        assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o640);
    }
}
