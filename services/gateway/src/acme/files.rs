//! A directory that only the gateway's user can read. A failed write is only logged, so that a full
//! disk does not stop renewals.

use std::path::{Path, PathBuf};
use std::{fs, io};

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use crate::state_file::replace_private;

pub(super) struct PrivateFiles {
    /// `None` if the gateway has no data directory.
    directory: Option<PathBuf>,
    extension: &'static str,
}

impl PrivateFiles {
    pub(super) fn new(data_dir: &Path, extension: &'static str) -> Self {
        let directory = (!data_dir.as_os_str().is_empty()).then(|| data_dir.join("acme"));
        Self { directory, extension }
    }

    pub(super) fn read(&self, name: &str) -> Option<Vec<u8>> {
        read(&self.path(name)?)
    }

    pub(super) fn read_all(&self) -> Vec<Vec<u8>> {
        let Some(Ok(entries)) = self.directory.as_ref().map(fs::read_dir) else {
            return Vec::new();
        };
        entries
            .flatten()
            .map(|entry| entry.path())
            .filter(|file| file.extension().is_some_and(|extension| extension == self.extension))
            .filter_map(|file| read(&file))
            .collect()
    }

    /// Replaces a file atomically.
    pub(super) async fn write(&self, name: &str, content: Bytes) {
        let Some(file) = self.path(name) else { return };
        let target = file.clone();
        let write =
            runtime::spawn_blocking("write_acme_file", move || replace_private(&target, &content));
        if let Ok(Err(error)) = write.await {
            tracing::warn!(?file, %error, "cannot write the ACME file");
        }
    }

    pub(super) fn remove(&self, name: &str) {
        let Some(file) = self.path(name) else { return };
        match fs::remove_file(&file) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(?file, %error, "cannot remove the ACME file");
            }
            _ => {}
        }
    }

    /// A host name can exceed the limit on file names, so a hash keeps truncated names distinct.
    fn path(&self, name: &str) -> Option<PathBuf> {
        let file =
            format!("{:.200}-{}.{}", name.replace('/', "-"), short_hash(name), self.extension);
        Some(self.directory.as_ref()?.join(file))
    }
}

/// Returns the first 64 bits of the SHA-256 hash in hexadecimal.
pub(super) fn short_hash(text: &str) -> String {
    Sha256::digest(text.as_bytes()).iter().take(8).map(|byte| format!("{byte:02x}")).collect()
}

fn read(file: &Path) -> Option<Vec<u8>> {
    match fs::read(file) {
        Ok(content) => Some(content),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(?file, %error, "cannot read the ACME file");
            None
        }
    }
}
