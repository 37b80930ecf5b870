//! Corruption injection: bit flips in the files of a service.

use std::fs;
use std::io::Read as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

/// Returns the WAL segments in a data directory, oldest first.
#[must_use]
pub fn segments(data_dir: &Path) -> Vec<PathBuf> {
    // The replica calls the directory `log`.
    ["wal", "log"].iter().flat_map(|name| files(&data_dir.join(name), "wal")).collect()
}

/// Returns the snapshot files in a data directory.
#[must_use]
pub fn snapshots(data_dir: &Path) -> Vec<PathBuf> {
    files(&data_dir.join("snapshots"), "snapshot")
}

fn files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let files = entries.map(|entry| entry.path());
    let mut files: Vec<_> =
        files.filter(|file| file.extension().is_some_and(|found| found == extension)).collect();
    files.sort();
    files
}

/// Flips a bit in a non-zero byte of `file`, and returns its offset.
///
/// `draw` receives the written length and picks the offset at which to look for such a byte. Zeros
/// are skipped because they are mostly padding or preallocated space.
///
/// # Panics
///
/// If the file cannot be read or written, or contains only zeros.
pub fn flip(file: &Path, draw: impl FnOnce(usize) -> usize) -> usize {
    let mut handle = fs::File::options().read(true).write(true).open(file).expect("the file opens");
    let mut bytes = Vec::new();
    handle.read_to_end(&mut bytes).expect("the file is readable");
    // Drop whole blocks first, because a bytewise search takes seconds in a debug build.
    while bytes.ends_with(&[0; 4096]) {
        bytes.truncate(bytes.len() - 4096);
    }
    let written = bytes.iter().rposition(|byte| *byte != 0).expect("the file is not empty") + 1;
    let from = draw(written);
    let at = (from..written).find(|at| bytes[*at] != 0).expect("the last byte is not zero");
    handle.write_all_at(&[bytes[at] ^ 0x10], at as u64).expect("the file is writable");
    at
}
