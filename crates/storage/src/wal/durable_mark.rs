//! The file `durable-lsn`, which records how far the log was synced.
//!
//! A segment whose end was cut off or zeroed looks like one that was never written further. Only a
//! record in another place can tell the two apart ("Protocol-Aware Recovery for Consensus-Based
//! Storage", FAST 2018).
//!
//! Layout: version (1 byte), the LSN after the last synced batch (8), CRC-32C (4); little-endian.
//!
//! **Invariant:** the mark is written after the fsync of its batch. A power loss can leave it
//! behind the log or invalid, but never ahead, so it needs no fsync of its own.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::format::u64_at;
use crate::file_system::{File, FileSystem};

const FILE: &str = "durable-lsn";
const VERSION: u8 = 1;
const LEN: usize = 13;

/// The mark of an open log.
#[derive(Default)]
pub(crate) struct DurableMark {
    file: Option<Arc<dyn File>>,
}

impl DurableMark {
    /// Returns the recorded LSN, or 0 if the file is missing or invalid.
    pub(crate) fn read(file_system: &dyn FileSystem, dir: &Path) -> u64 {
        let mut bytes = [0; LEN];
        let read = file_system.open(&dir.join(FILE)).and_then(|file| file.read_at(&mut bytes, 0));
        let lsn = u64_at(&bytes, 1);
        if read.is_ok() && encode(lsn) == bytes { lsn } else { 0 }
    }

    /// Durably lowers the mark of a log that continues without its lost writes.
    pub(crate) fn reset(file_system: &dyn FileSystem, dir: &Path, lsn: u64) -> io::Result<()> {
        file_system.replace_file(&dir.join(FILE), &encode(lsn))
    }

    /// Records `lsn` in the page cache. A failure is not fatal: the next batch retries.
    pub(crate) fn advance(&mut self, file_system: &dyn FileSystem, dir: &Path, lsn: u64) {
        let open = || {
            let path = dir.join(FILE);
            file_system.open(&path).or_else(|_| file_system.create(&path))
        };
        let file = self.file.take().map_or_else(open, Ok);
        match file.and_then(|file| file.write_at(&encode(lsn), 0).map(|()| file)) {
            Ok(file) => self.file = Some(file),
            Err(error) => tracing::debug!(%error, "cannot record the durable LSN"),
        }
    }
}

fn encode(lsn: u64) -> [u8; LEN] {
    let mut bytes = [VERSION; LEN];
    bytes[1..9].copy_from_slice(&lsn.to_le_bytes());
    let checksum = checksum::crc32c(&bytes[..9]);
    bytes[9..].copy_from_slice(&checksum.to_le_bytes());
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RealFileSystem;

    const VERSION_1: [u8; LEN] = [1, 44, 1, 0, 0, 0, 0, 0, 0, 13, 113, 254, 73];

    #[test]
    fn version_1_mark_is_read_only_if_intact() {
        let dir = tempfile::tempdir().unwrap();
        let read = |bytes: &[u8]| {
            std::fs::write(dir.path().join(FILE), bytes).unwrap();
            DurableMark::read(&RealFileSystem, dir.path())
        };
        assert_eq!(read(&VERSION_1), 300);
        for at in 0..LEN {
            let mut corrupt = VERSION_1;
            corrupt[at] ^= 1;
            assert_eq!((read(&corrupt), read(&VERSION_1[..at])), (0, 0), "byte {at}");
        }
    }
}
