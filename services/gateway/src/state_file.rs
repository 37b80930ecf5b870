//! Writes the gateway's state files in its data directory.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

/// Replaces a file atomically. A failure is only logged.
pub(crate) async fn store(file: &Path, text: Vec<u8>) {
    let temporary = file.with_extension("new");
    let path = file.to_owned();
    let write = move || {
        if let Some(directory) = path.parent() {
            fs::create_dir_all(directory)?;
        }
        fs::write(&temporary, text)?;
        fs::rename(temporary, path)
    };
    if let Ok(Err(error)) = runtime::spawn_blocking("write_state_file", write).await {
        tracing::warn!(?file, %error, "cannot write the state file");
    }
}

/// Replaces a file atomically and durably. Only the gateway's user can read it. It blocks.
pub(crate) fn replace_private(path: &Path, content: &[u8]) -> io::Result<()> {
    let directory = path.parent().unwrap_or(Path::new("."));
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let temporary = path.with_extension("new");
    let mut file =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(temporary, path)?;
    File::open(directory)?.sync_all()
}
