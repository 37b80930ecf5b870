//! Reads of a file that fail instead of waiting for the disk.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

/// Fills a buffer from an offset, and returns whether that succeeded.
pub(super) type ReadAt = fn(&File, &mut [u8], u64) -> bool;

pub(super) fn read_waiting(file: &File, buffer: &mut [u8], offset: u64) -> bool {
    file.read_exact_at(buffer, offset).is_ok()
}

/// Fails unless the data is known to be in the page cache.
pub(super) fn read_if_cached(file: &File, buffer: &mut [u8], offset: u64) -> bool {
    read_without_waiting(file, buffer, offset).unwrap_or(false)
}

/// Fails if the data is known to be outside the page cache.
pub(super) fn read_unless_uncached(file: &File, buffer: &mut [u8], offset: u64) -> bool {
    read_without_waiting(file, buffer, offset).unwrap_or_else(|| read_waiting(file, buffer, offset))
}

/// Returns `None` if the system or the file system has no such read.
#[cfg(target_os = "linux")]
fn read_without_waiting(file: &File, buffer: &mut [u8], offset: u64) -> Option<bool> {
    use rustix::io::{Errno, ReadWriteFlags, preadv2};
    let len = buffer.len();
    let mut buffers = [std::io::IoSliceMut::new(buffer)];
    match preadv2(file, &mut buffers, offset, ReadWriteFlags::NOWAIT) {
        Ok(read) => Some(read == len),
        Err(error) => (error == Errno::AGAIN).then_some(false),
    }
}

#[cfg(not(target_os = "linux"))]
const fn read_without_waiting(_: &File, _: &mut [u8], _: u64) -> Option<bool> {
    None
}
