//! Verifier for the backup formats that end with a SHA-256.

use anyhow::ensure;
use sha2::{Digest as _, Sha256};

use super::BackupVerifier;

const CHECKSUM_BYTES: usize = 32;

/// Checks that a backup ends with the SHA-256 of all preceding bytes.
pub(crate) struct ChecksumVerifier {
    service: &'static str,
    magic: &'static [u8],
    head: Vec<u8>,
    /// The last bytes received, which are not hashed because they may be the checksum.
    tail: Vec<u8>,
    hash: Sha256,
}

impl ChecksumVerifier {
    /// Creates a verifier for the backups of `service`, which start with `magic`.
    pub(crate) fn new(service: &'static str, magic: &'static [u8]) -> Self {
        Self { service, magic, head: Vec::new(), tail: Vec::new(), hash: Sha256::new() }
    }
}

impl BackupVerifier for ChecksumVerifier {
    type Summary = ();

    fn update(&mut self, chunk: &[u8]) -> anyhow::Result<()> {
        self.head.extend(chunk.iter().take(self.magic.len() - self.head.len()));
        ensure!(
            self.magic.starts_with(&self.head),
            "the response is not a {0} backup; check that the endpoint is a {0}",
            self.service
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
        let mut verifier = ChecksumVerifier::new("coordinator", b"QTCOORD");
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
