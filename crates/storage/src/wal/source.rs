//! Random access to a segment's bytes during recovery: a buffered file, or a slice in tests.

use std::io;
use std::sync::Arc;

use super::format::SECTOR;
use crate::file_system::{File, read_tolerant};

/// Read-ahead size, so that small records do not cost a system call each.
const READ_AHEAD: usize = 256 * 1024;

/// The run of zeros that [`for_each_sector`] skips.
static ZEROS: [u8; 16 * 1024] = [0; 16 * 1024];

/// A sequence of bytes with random access.
pub(crate) trait Source {
    fn size(&self) -> u64;

    /// Returns `len` bytes from offset `at`, or fewer at the end.
    fn get(&mut self, at: u64, len: usize) -> io::Result<&[u8]>;
}

impl Source for &[u8] {
    fn size(&self) -> u64 {
        self.len() as u64
    }

    fn get(&mut self, at: u64, len: usize) -> io::Result<&[u8]> {
        let from = usize::try_from(at).unwrap_or(usize::MAX).min(self.len());
        Ok(&self[from..from.saturating_add(len).min(self.len())])
    }
}

/// A file with a read-ahead buffer.
pub(crate) struct FileSource {
    file: Arc<dyn File>,
    size: u64,
    /// The file offset of `buffer`.
    start: u64,
    buffer: Vec<u8>,
    is_tolerant: bool,
}

impl FileSource {
    pub(crate) fn new(file: Arc<dyn File>) -> io::Result<Self> {
        let size = file.size()?;
        Ok(Self { file, size, start: 0, buffer: Vec::new(), is_tolerant: false })
    }

    /// Like [`new`](Self::new), but blocks that the disk cannot read are zeros.
    pub(crate) fn tolerant(file: Arc<dyn File>) -> io::Result<Self> {
        Ok(Self { is_tolerant: true, ..Self::new(file)? })
    }
}

impl Source for FileSource {
    fn size(&self) -> u64 {
        self.size
    }

    fn get(&mut self, at: u64, len: usize) -> io::Result<&[u8]> {
        let left = usize::try_from(self.size.saturating_sub(at)).unwrap_or(usize::MAX);
        let len = len.min(left);
        let buffered = self.start..self.start + self.buffer.len() as u64;
        if at < buffered.start || at + len as u64 > buffered.end {
            // The buffered start of the range is not read again.
            let kept = if buffered.contains(&at) { (buffered.end - at) as usize } else { 0 };
            let kept_from = self.buffer.len() - kept;
            self.buffer.copy_within(kept_from.., 0);
            self.buffer.resize(len.max(READ_AHEAD).min(left), 0);
            self.start = at;
            let rest = &mut self.buffer[kept..];
            let read = if self.is_tolerant {
                read_tolerant(&*self.file, rest, at + kept as u64)?
            } else {
                self.file.read_at(rest, at + kept as u64)?
            };
            self.buffer.truncate(kept + read);
        }
        let from = usize::try_from(at - self.start).expect("inside the buffer");
        Ok(&self.buffer[from..(from + len).min(self.buffer.len())])
    }
}

/// Calls `each` with every sector from `from` on, which must be the start of one; the last may be
/// shorter. Long runs of zeros are skipped, because they are most of a new segment.
pub(crate) fn for_each_sector(
    source: &mut impl Source,
    from: u64,
    mut each: impl FnMut(u64, &[u8]),
) -> io::Result<()> {
    let mut at = from;
    while at < source.size() {
        let chunk = source.get(at, ZEROS.len())?;
        if chunk.is_empty() {
            break;
        }
        let len = chunk.len() as u64;
        if chunk != ZEROS {
            for (number, sector) in chunk.chunks(SECTOR as usize).enumerate() {
                each(at + number as u64 * SECTOR, sector);
            }
        }
        at += len;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file_system::{FileSystem as _, RealFileSystem};

    #[test]
    fn file_source_matches_slice_source() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealFileSystem.create(&dir.path().join("f")).unwrap();
        let bytes: Vec<u8> = (0..700_000u32).map(|i| (i % 251) as u8).collect();
        file.write_at(&bytes, 0).unwrap();
        let mut source = FileSource::new(file).unwrap();
        let mut slice = &bytes[..];
        for (at, len) in [(0, 40), (262_100, 100), (10, 5), (699_990, 100), (800_000, 8)] {
            assert_eq!(source.get(at, len).unwrap(), Source::get(&mut slice, at, len).unwrap());
        }
        let mut sectors = 0;
        for_each_sector(&mut source, 512, |at, sector| {
            sectors += 1;
            let at = usize::try_from(at).unwrap();
            assert_eq!(sector, &bytes[at..(at + 512).min(bytes.len())]);
        })
        .unwrap();
        assert_eq!(sectors, 1367);
    }
}
