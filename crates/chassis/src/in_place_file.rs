//! Small files in the data directory that are overwritten in place.
//!
//! A write within one sector is atomic, and it works on a full disk.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use storage::File;

/// Writes `bytes` to the start of the file, which it creates if necessary. Returns the file, so that the
/// caller can sync it.
pub(crate) fn overwrite(path: &Path, bytes: &[u8]) -> io::Result<Arc<dyn File>> {
    let file_system = storage::internal::file_system();
    let file = match file_system.open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => file_system.create(path)?,
        opened => opened?,
    };
    file.write_at(bytes, 0)?;
    Ok(file)
}
