//! `quartet coordinator snapshot`.

use std::path::Path;

use anyhow::ensure;
use api::coordinator::SNAPSHOT;
use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::super::Session;
use super::super::download::{self, BackupVerifier};
use crate::cluster::Service;
use crate::url::query;

/// The start of a coordinator backup, without its format version.
const MAGIC: &[u8] = b"QTCOORD";
const CHECKSUM_BYTES: usize = 32;

pub(super) async fn save(session: &Session, file: &Path, stale: bool) -> anyhow::Result<()> {
    let url =
        session.url(Service::Coordinator, SNAPSHOT) + &query(&[download::stale_parameter(stale)]);
    let saved = download::save(session, &url, file, ChecksumVerifier::default()).await?;
    let text = format!("saved a snapshot to {}", file.display());
    saved.report(session, &text, &json!({ "file": file.to_string_lossy() }))
}

/// Checks that a backup ends with the SHA-256 of all preceding bytes.
#[derive(Default)]
struct ChecksumVerifier {
    head: Vec<u8>,
    /// The last bytes received, which are not hashed because they may be the checksum.
    tail: Vec<u8>,
    hash: Sha256,
}

impl BackupVerifier for ChecksumVerifier {
    type Summary = ();

    fn update(&mut self, chunk: &[u8]) -> anyhow::Result<()> {
        self.head.extend(chunk.iter().take(MAGIC.len() - self.head.len()));
        ensure!(
            MAGIC.starts_with(&self.head),
            "the response is not a coordinator backup; check that the endpoint is a coordinator"
        );
        self.tail.extend_from_slice(chunk);
        let content_len = self.tail.len().saturating_sub(CHECKSUM_BYTES);
        self.hash.update(self.tail.drain(..content_len).as_slice());
        Ok(())
    }

    fn finish(self) -> anyhow::Result<()> {
        ensure!(
            self.hash.finalize()[..] == self.tail[..],
            "checksum mismatch: the download is incomplete or corrupt; retry"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verify(backup: &[u8], chunk_len: usize) -> anyhow::Result<()> {
        let mut verifier = ChecksumVerifier::default();
        backup.chunks(chunk_len).try_for_each(|chunk| verifier.update(chunk))?;
        verifier.finish()
    }

    #[test]
    fn only_complete_and_intact_backup_passes() {
        let content = b"QTCOORD1 and the store";
        let backup = [&content[..], &Sha256::digest(content)[..]].concat();
        for at in 0..backup.len() {
            verify(&backup, at + 1).unwrap();
            assert!(verify(&backup[..at], 5).is_err(), "truncated to {at} bytes");
            let mut corrupt = backup.clone();
            corrupt[at] ^= 1;
            assert!(verify(&corrupt, 5).is_err(), "byte {at}");
        }
    }
}
