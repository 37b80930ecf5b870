//! Writes batches in whole blocks with direct I/O (`O_DIRECT`).
//!
//! A batch is written once and rarely read, because the tail cache serves recent entries. The page
//! cache would cost a copy, evict other data, and add writeback work. A batch can end within a
//! block, so the next write repeats the start of that block, as the page cache would.

use std::io;

use super::segments::ActiveSegment;
use crate::file_system::{BLOCK, File};

/// Larger batches use the page cache, which submits their parts to the disk in parallel.
const MAX_BYTES: usize = 64 << 10;
/// [`BLOCK`], for offsets in memory.
const BLOCK_LEN: usize = BLOCK as usize;

/// An aligned write buffer that also remembers the last, partly filled block.
#[derive(Default)]
pub(crate) struct BlockWriter {
    /// One block larger than needed, so that it contains an aligned region.
    space: Vec<u8>,
    last: Option<BatchEnd>,
}

/// The end of the previous batch.
struct BatchEnd {
    segment: u64,
    at: u64,
    /// The same position within the aligned region of [`BlockWriter::space`].
    end: usize,
}

impl BlockWriter {
    /// Writes a batch at the end of the active segment.
    pub(crate) fn write(&mut self, active: &ActiveSegment, batch: &[u8]) -> io::Result<()> {
        let file = &*active.open.file;
        let at = active.position.at;
        let before = (at % BLOCK) as usize;
        let block_start = at - before as u64;
        let len = (before + batch.len()).next_multiple_of(BLOCK_LEN);
        let last = self.last.take();
        if active.size < block_start + len as u64 {
            return file.write_at(batch, at);
        }
        let space = self.aligned();
        match last {
            Some(last) if (last.segment, last.at) == (active.number, at) => {
                space.copy_within(last.end - before..last.end, 0);
            }
            _ => {
                let read = file.read_at(&mut space[..before], block_start)?;
                space[read..before].fill(0);
            }
        }
        let end = match len <= MAX_BYTES {
            true => write_short(file, &mut space[..len], before, batch, block_start),
            false => write_long(file, &mut space[..BLOCK_LEN], before, batch, block_start),
        }?;
        self.last = Some(BatchEnd { segment: active.number, at: at + batch.len() as u64, end });
        Ok(())
    }

    fn aligned(&mut self) -> &mut [u8] {
        self.space.resize(MAX_BYTES + BLOCK_LEN, 0);
        let start = self.space.as_ptr().align_offset(BLOCK_LEN);
        &mut self.space[start..start + MAX_BYTES]
    }
}

/// Writes `blocks` with direct I/O: `before` bytes of earlier data, the batch, and zero padding.
/// Returns the end of the batch within `blocks`.
fn write_short(
    file: &dyn File,
    blocks: &mut [u8],
    before: usize,
    batch: &[u8],
    block_start: u64,
) -> io::Result<usize> {
    let end = before + batch.len();
    blocks[before..end].copy_from_slice(batch);
    blocks[end..].fill(0);
    file.write_blocks(blocks, block_start)?;
    Ok(end)
}

/// Writes a large batch through the page cache. The first and last block are assembled in `block`,
/// because the kernel would have to read a partly written block. The last one stays in `block`.
fn write_long(
    file: &dyn File,
    block: &mut [u8],
    before: usize,
    batch: &[u8],
    block_start: u64,
) -> io::Result<usize> {
    let (first, rest) = batch.split_at(BLOCK_LEN - before);
    block[before..].copy_from_slice(first);
    file.write_at(block, block_start)?;
    let (middle, last) = rest.split_at(rest.len() / BLOCK_LEN * BLOCK_LEN);
    file.write_at(middle, block_start + BLOCK)?;
    if !last.is_empty() {
        block[..last.len()].copy_from_slice(last);
        block[last.len()..].fill(0);
        file.write_at(block, block_start + BLOCK + middle.len() as u64)?;
    }
    Ok(last.len())
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::super::batch::Position;
    use super::super::index::state::OpenFile;
    use super::*;
    use crate::file_system::{FileSystem, RealFileSystem};

    const SIZE: u64 = 40 * BLOCK + 512;

    fn segment(file: &Arc<dyn File>, number: u64) -> ActiveSegment {
        let open = OpenFile { file: file.clone(), salt: 0 };
        let position = Position { at: 1_024, lsn: 0, chain: 0 };
        ActiveSegment { number, open, position, start: 1_024, size: SIZE }
    }

    fn new_file(dir: &Path) -> Arc<dyn File> {
        let file = RealFileSystem.create(&dir.join("segment")).unwrap();
        file.allocate(SIZE).unwrap();
        file.write_at(&[9; 1_024], 0).unwrap();
        file
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Covers any batch length, and a new writer that resumes within a block.
        #[test]
        fn batches_are_written_contiguously(
            batches in prop::collection::vec((1_usize..200, any::<bool>()), 1..12),
        ) {
            let dir = tempfile::tempdir().unwrap();
            let file = new_file(dir.path());
            let mut active = segment(&file, 1);
            let mut blocks = BlockWriter::default();
            let mut expected = vec![9; 1_024];
            for (number, (sectors, restart)) in (1..).zip(batches) {
                let batch = vec![number; sectors * 512];
                if active.position.at + batch.len() as u64 > SIZE {
                    break;
                }
                if restart {
                    blocks = BlockWriter::default();
                }
                blocks.write(&active, &batch).unwrap();
                active.position.at += batch.len() as u64;
                expected.extend(batch);
                // A buffered read must see the direct writes.
                let mut read = vec![1; expected.len()];
                file.read_at(&mut read, 0).unwrap();
                prop_assert!(read == expected);
            }
            prop_assert_eq!(file.size().unwrap(), SIZE, "the file must not grow");
        }
    }

    #[test]
    fn new_segment_does_not_reuse_buffered_block() {
        let one = tempfile::tempdir().unwrap();
        let other = tempfile::tempdir().unwrap();
        let mut blocks = BlockWriter::default();
        blocks.write(&segment(&new_file(one.path()), 1), &[1; 512]).unwrap();
        let file = new_file(other.path());
        let next = Position { at: 1_536, lsn: 0, chain: 0 };
        file.write_at(&[8; 512], 1_024).unwrap();
        blocks.write(&ActiveSegment { position: next, ..segment(&file, 2) }, &[2; 512]).unwrap();
        let mut read = [0; 2_048];
        file.read_at(&mut read, 0).unwrap();
        assert!(read[..1_024] == [9; 1_024] && read[1_024..1_536] == [8; 512]);
        assert!(read[1_536..] == [2; 512]);
    }
}
