//! The file `archive-status` in the data directory.

use std::io::{self, ErrorKind};
use std::path::Path;

use api::archive_status::ArchiveStatus;
use serde::{Deserialize, Serialize};

use crate::in_place_file;

pub(super) const NAME: &str = "archive-status";
const VERSION: u32 = 1;
/// The file is overwritten in place, within one sector: that is atomic and works on a full disk.
const FILE_BYTES: usize = 128;

#[derive(Serialize, Deserialize)]
struct Record {
    version: u32,
    newest_point_ms: Option<u64>,
    retired_ms: Option<u64>,
}

/// Reads the file. A node without one has never been archived.
pub(super) fn load(path: &Path) -> io::Result<ArchiveStatus> {
    let mut status = ArchiveStatus::default();
    let record: Record = match storage::internal::read_file(path) {
        Ok(bytes) => serde_json::from_slice(&bytes)?,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(status),
        Err(error) => return Err(error),
    };
    if record.version != VERSION {
        return Err(io::Error::other(format!("unknown version {}", record.version)));
    }
    status.newest_point_ms = record.newest_point_ms;
    status.retired_ms = record.retired_ms;
    Ok(status)
}

pub(super) fn save(path: &Path, status: ArchiveStatus) -> io::Result<()> {
    let ArchiveStatus { newest_point_ms, retired_ms, .. } = status;
    let json = serde_json::to_string(&Record { version: VERSION, newest_point_ms, retired_ms })?;
    let line = format!("{json:<width$}\n", width = FILE_BYTES - 1);
    in_place_file::overwrite(path, line.as_bytes())?.sync_data()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn version_1_is_read_and_written_unchanged() {
        let fixture =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/archive-status-v1");
        let status = load(&fixture).unwrap();
        assert_eq!(status.newest_point_ms, Some(1_798_264_800_000));
        assert_eq!(status.retired_ms, Some(1_798_261_200_000));
        let copy = tempfile::NamedTempFile::new().unwrap();
        save(copy.path(), status).unwrap();
        assert_eq!(fs::read(copy.path()).unwrap(), fs::read(fixture).unwrap());
    }
}
