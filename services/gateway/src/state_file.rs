//! Writes the gateway's state files in its data directory.

use std::path::Path;

/// Replaces a file atomically. A failure is only logged.
pub(crate) async fn store(file: &Path, text: Vec<u8>) {
    let temporary = file.with_extension("new");
    let path = file.to_owned();
    let write = move || {
        if let Some(directory) = path.parent() {
            std::fs::create_dir_all(directory)?;
        }
        std::fs::write(&temporary, text)?;
        std::fs::rename(temporary, path)
    };
    if let Ok(Err(error)) = runtime::spawn_blocking("write_state_file", write).await {
        tracing::warn!(?file, %error, "cannot write the state file");
    }
}
