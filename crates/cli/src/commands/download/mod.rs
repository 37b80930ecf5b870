//! Backup download, shared by the `snapshot` commands of all services.
//!
//! **Invariant:** the target file is replaced only by a backup that is complete, verified and
//! durable. A download that fails or is interrupted leaves the target and its directory unchanged.

mod checksum;
mod destination;

use std::path::Path;

use anyhow::{Context as _, bail};
use client::http::Streaming;
use client::request::Request;
use serde_json::Value;
use tokio::signal::unix::{SignalKind, signal};

pub(super) use self::checksum::ChecksumVerifier;
pub(super) use self::destination::Destination;
use super::Session;
use crate::http::HttpError;
use crate::output::{Output, note, say};

/// Verifies one service's backup format while the backup is downloaded.
pub(super) trait BackupVerifier {
    /// Facts about a valid backup, such as its number of keys.
    type Summary;

    /// Consumes the next chunk. Chunks can end at any byte.
    fn update(&mut self, chunk: &[u8]) -> anyhow::Result<()>;

    /// Fails unless the backup is complete and its checksum matches.
    fn finish(self) -> anyhow::Result<Self::Summary>;
}

/// A backup that was verified and saved.
#[derive(Debug)]
pub(super) struct SavedBackup<S> {
    pub(super) summary: S,
    is_stdout: bool,
}

impl<S> SavedBackup<S> {
    /// Prints `text`, or `json` with `--output json`. If the backup itself went to stdout, the
    /// report goes to stderr.
    pub(super) fn report(&self, session: &Session, text: &str, json: &Value) -> anyhow::Result<()> {
        match (session.output, self.is_stdout) {
            (Output::Table, false) => say!("{text}"),
            (Output::Table, true) => note!("{text}"),
            (Output::Json, false) => session.output.json(json)?,
            (Output::Json, true) => note!("{json}"),
        }
        Ok(())
    }
}

/// Downloads the backup that `request` returns, verifies it and saves it as `file`.
///
/// The new file is readable only by its owner. A symbolic link is followed. `-`, `/dev/stdout`,
/// pipes and devices are written directly, so their reader must check the exit status.
pub(super) async fn save<V: BackupVerifier>(
    request: Request<Streaming>,
    file: &Path,
    verifier: V,
) -> anyhow::Result<SavedBackup<V::Summary>> {
    save_with(file, async |destination| {
        let body = request.stream().await.map_err(HttpError::from)?;
        copy(body, |chunk| destination.write(chunk), verifier).await
    })
    .await
}

/// Like [`save`], for a backup that `transfer` downloads, verifies and writes.
pub(super) async fn save_with<S>(
    file: &Path,
    transfer: impl AsyncFnOnce(&mut Destination) -> anyhow::Result<S>,
) -> anyhow::Result<SavedBackup<S>> {
    let saving = async {
        let mut destination = Destination::open(file)?;
        let has_temporary_name = destination.has_temporary_name();
        let summary = tokio::select! {
            summary = transfer(&mut destination) => summary?,
            // Returning, unlike being killed by the signal, removes the temporary file.
            Ok(()) = termination(), if has_temporary_name => bail!("interrupted by a signal"),
        };
        let is_stdout = destination.is_stdout();
        destination.commit()?;
        anyhow::Ok(SavedBackup { summary, is_stdout })
    };
    saving.await.with_context(|| format!("cannot save a snapshot to {}", file.display()))
}

/// Verifies the rest of `body` and passes it to `write`.
pub(super) async fn copy<V: BackupVerifier>(
    mut body: Streaming,
    mut write: impl FnMut(&[u8]) -> anyhow::Result<()>,
    mut verifier: V,
) -> anyhow::Result<V::Summary> {
    while let Some(chunk) = body.chunk().await.context("the download was interrupted; retry")? {
        verifier.update(&chunk)?;
        write(&chunk)?;
    }
    verifier.finish()
}

/// Resolves on SIGINT or SIGTERM.
async fn termination() -> std::io::Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    }
}
