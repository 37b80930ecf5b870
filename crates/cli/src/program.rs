//! Locates the other Quartet programs: next to the running executable, or else on `PATH`.

use std::env;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;

/// The directory that contains the running executable.
pub(crate) fn own_directory() -> anyhow::Result<PathBuf> {
    let own = env::current_exe().context("cannot determine the path of this executable")?;
    Ok(own.parent().map(Path::to_path_buf).unwrap_or_default())
}

/// The absolute path of the executable `name`, looked up in `preferred` and then on `PATH`.
pub(crate) fn find(preferred: &Path, name: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let on_path = env::split_paths(&path).filter(|directory| !directory.as_os_str().is_empty());
    let found = std::iter::once(preferred.to_path_buf())
        .chain(on_path)
        .map(|directory| directory.join(name))
        .find(|file| is_executable(file))?;
    std::path::absolute(found).ok()
}

fn is_executable(file: &Path) -> bool {
    file.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn executable_in_preferred_directory_wins_over_path() {
        let directory = tempfile::tempdir().unwrap();
        let own = directory.path().join("sh");
        fs::write(&own, "").unwrap();
        assert_ne!(find(directory.path(), "sh").unwrap(), own, "it is not executable yet");
        fs::set_permissions(&own, fs::Permissions::from_mode(0o755)).unwrap();
        assert_eq!(find(directory.path(), "sh").unwrap(), own);
        assert_eq!(find(directory.path(), "quartet-no-such-program"), None);
    }
}
