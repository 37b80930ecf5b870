//! `quartet broker snapshot`.

use std::path::Path;

use anyhow::Context as _;
use api::broker::{BackupSummary, MAX_BACKUP_SUMMARY_BYTES};
use serde_json::json;

use super::super::Session;
use super::super::download::{self, BackupVerifier, ChecksumVerifier};
use crate::output::note;

/// The start of a broker backup, without its format version.
const MAGIC: &[u8] = b"QTBROKR";

pub(super) async fn save(session: &Session, file: &Path, stale: bool) -> anyhow::Result<()> {
    let verifier = Verifier { checksum: ChecksumVerifier::new("broker", MAGIC), head: Vec::new() };
    let saved = download::save(session.broker()?.snapshot(stale), file, verifier).await?;
    let BackupSummary { topics, queues, stale, missing, .. } = &saved.summary;
    if *stale {
        note!("warning: the snapshot is stale and may lack acknowledged writes");
    }
    for group in missing {
        note!("warning: the messages of {group} are missing, because no replica is available");
    }
    let json = json!({
        "file": file.to_string_lossy(),
        "topics": topics,
        "queues": queues,
        "stale": stale,
        "missing": missing,
    });
    saved.report(session, &format!("saved a snapshot to {}", file.display()), &json)
}

/// Verifies the checksum, and extracts the summary from the second line.
struct Verifier {
    checksum: ChecksumVerifier,
    head: Vec<u8>,
}

impl BackupVerifier for Verifier {
    type Summary = BackupSummary;

    fn update(&mut self, chunk: &[u8]) -> anyhow::Result<()> {
        if (self.head.len() as u64) < MAX_BACKUP_SUMMARY_BYTES {
            self.head.extend_from_slice(chunk);
        }
        self.checksum.update(chunk)
    }

    fn finish(self) -> anyhow::Result<BackupSummary> {
        self.checksum.finish()?;
        let line = self.head.split(|byte| *byte == b'\n').nth(1).unwrap_or_default();
        serde_json::from_slice(line).context("the backup has an invalid summary line")
    }
}
