//! Obtains an etcd snapshot, which is a bbolt file followed by its SHA-256, and verifies it.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::path::Path;

use sha2::{Digest as _, Sha256};

use super::bolt::{BoltError, has_bolt_header};
use super::error::MigrationError;
use super::etcd::Etcd;
use super::progress::Progress;
use crate::backup::{self, ALIGNMENT_BYTES, CHECKSUM_BYTES};

const READ_BYTES: u64 = 1 << 20;

/// Downloads a snapshot to an unnamed file in `dir`, which not even a crash leaves behind.
pub(super) async fn download(
    etcd: &Etcd<'_>,
    dir: &Path,
    progress: &mut Progress,
) -> Result<File, MigrationError> {
    let failed = MigrationError::file("write a temporary file in", dir);
    let mut file = tempfile::tempfile_in(dir).map_err(&failed)?;
    let mut stream = etcd.snapshot().await?;
    let mut checksum = TrailingChecksum::default();
    let mut is_first = true;
    while let Some(chunk) = etcd.next_chunk(&mut stream).await? {
        let bytes = &chunk.blob.0;
        if is_first {
            is_first = false;
            check_format(bytes)?;
            let len = chunk.remaining_bytes.0.saturating_add(bytes.len() as u64);
            check_disk_space(dir, len)?;
            progress.start("downloading the snapshot", Some(len))?;
        }
        checksum.update(bytes);
        file.write_all(bytes).map_err(&failed)?;
        progress.advance(bytes.len() as u64)?;
    }
    checksum.verify()?;
    Ok(file)
}

/// Opens a snapshot file. With `skip_hash_check`, it may lack the checksum.
pub(super) fn open(
    path: &Path,
    skip_hash_check: bool,
    progress: &mut Progress,
) -> Result<File, MigrationError> {
    let failed = MigrationError::file("read", path);
    let metadata = path.metadata().map_err(&failed)?;
    if metadata.is_dir() {
        return Err(MigrationError::Directory(path.to_owned()));
    }
    if !metadata.is_file() {
        return Err(failed(std::io::Error::other("it is not a regular file")));
    }
    let file = File::open(path).map_err(&failed)?;
    let read_chunk = || {
        let mut chunk = Vec::new();
        (&file).take(READ_BYTES).read_to_end(&mut chunk).map(|_| chunk).map_err(&failed)
    };
    let mut chunk = read_chunk()?;
    check_format(&chunk)?;
    // A bbolt file consists of whole pages, so an aligned length means that no checksum follows.
    if metadata.len().is_multiple_of(ALIGNMENT_BYTES) {
        if !skip_hash_check {
            return Err(MigrationError::NoChecksum(path.to_owned()));
        }
        return Ok(file);
    }
    progress.start("checking the snapshot", Some(metadata.len()))?;
    let mut checksum = TrailingChecksum::default();
    while !chunk.is_empty() {
        checksum.update(&chunk);
        progress.advance(chunk.len() as u64)?;
        chunk = read_chunk()?;
    }
    checksum.verify()?;
    Ok(file)
}

fn check_format(start: &[u8]) -> Result<(), MigrationError> {
    if start.starts_with(backup::MAGIC) {
        return Err(MigrationError::Coordinator);
    }
    if has_bolt_header(start) { Ok(()) } else { Err(BoltError::Foreign.into()) }
}

pub(super) fn check_disk_space(dir: &Path, needed: u64) -> Result<(), MigrationError> {
    let free = storage::free_bytes(dir).unwrap_or(u64::MAX);
    if needed > free {
        return Err(MigrationError::DiskSpace { dir: dir.to_owned(), needed, free });
    }
    Ok(())
}

/// Checks that a stream ends with the SHA-256 of the bytes before it.
#[derive(Default)]
struct TrailingChecksum {
    hash: Sha256,
    /// The last bytes, which are not hashed yet because they may be the checksum.
    tail: Vec<u8>,
}

impl TrailingChecksum {
    fn update(&mut self, bytes: &[u8]) {
        self.tail.extend_from_slice(bytes);
        let len = self.tail.len().saturating_sub(CHECKSUM_BYTES);
        self.hash.update(self.tail.drain(..len).as_slice());
    }

    fn verify(self) -> Result<(), MigrationError> {
        if self.hash.finalize()[..] == self.tail[..] {
            Ok(())
        } else {
            Err(MigrationError::Checksum)
        }
    }
}
