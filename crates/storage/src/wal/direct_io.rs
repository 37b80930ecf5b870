//! How a batch goes to the disk: in whole blocks, past the kernel's cache of files.
//!
//! A batch is written once and, as its entries stay in memory for a while, hardly ever read. In the
//! kernel's cache it would cost a copy, pages taken from others, and the search for what has to be
//! written back. Batches end anywhere in a block, so the next one writes its beginning again, as that
//! cache would.

use std::io;

use super::segments::Active;
use crate::file_system::{BLOCK, File};

/// Longer writes go through the cache: it gives the disk their parts side by side.
const MAX_BYTES: usize = 64 << 10;
/// [`BLOCK`], for offsets in memory.
const BLOCK_LEN: usize = BLOCK as usize;

/// The blocks that are written next, and with them what the last one on disk holds.
#[derive(Default)]
pub(crate) struct Blocks {
    /// A block longer than is used: the blocks begin where memory is aligned as disks want it.
    space: Vec<u8>,
    last: Option<Last>,
}

/// Where the last batch ended.
struct Last {
    segment: u64,
    at: u64,
    /// The same place in [`Blocks::space`].
    end: usize,
}

impl Blocks {
    /// Writes a batch where the segment ends now.
    pub(crate) fn write(&mut self, active: &Active, batch: &[u8]) -> io::Result<()> {
        let (file, at) = (&*active.open.file, active.position.at);
        let before = (at % BLOCK) as usize;
        let begin = at - before as u64;
        let len = (before + batch.len()).next_multiple_of(BLOCK_LEN);
        let last = self.last.take();
        if active.size < begin + len as u64 {
            return file.write_at(batch, at);
        }
        let space = self.aligned();
        match last {
            Some(last) if (last.segment, last.at) == (active.number, at) => {
                space.copy_within(last.end - before..last.end, 0);
            }
            _ => {
                let read = file.read_at(&mut space[..before], begin)?;
                space[read..before].fill(0);
            }
        }
        let end = match len <= MAX_BYTES {
            true => write_short(file, (&mut space[..len], before), batch, begin),
            false => write_long(file, (&mut space[..BLOCK_LEN], before), batch, begin),
        }?;
        self.last = Some(Last { segment: active.number, at: at + batch.len() as u64, end });
        Ok(())
    }

    fn aligned(&mut self) -> &mut [u8] {
        self.space.resize(MAX_BYTES + BLOCK_LEN, 0);
        let start = self.space.as_ptr().align_offset(BLOCK_LEN);
        &mut self.space[start..start + MAX_BYTES]
    }
}

/// Writes all of `blocks`: what stands `before` the batch, the batch, and zeros. Returns where the batch
/// ends in them.
fn write_short(
    file: &dyn File,
    (blocks, before): (&mut [u8], usize),
    batch: &[u8],
    begin: u64,
) -> io::Result<usize> {
    let end = before + batch.len();
    blocks[before..end].copy_from_slice(batch);
    blocks[end..].fill(0);
    file.write_blocks(blocks, begin)?;
    Ok(end)
}

/// The same with room for one block: the first and the last are put together there. A part of a block
/// would have to be read before it could be written. The last one stays in `block`.
fn write_long(
    file: &dyn File,
    (block, before): (&mut [u8], usize),
    batch: &[u8],
    begin: u64,
) -> io::Result<usize> {
    let (first, rest) = batch.split_at(BLOCK_LEN - before);
    block[before..].copy_from_slice(first);
    file.write_at(block, begin)?;
    let (middle, last) = rest.split_at(rest.len() / BLOCK_LEN * BLOCK_LEN);
    file.write_at(middle, begin + BLOCK)?;
    if !last.is_empty() {
        block[..last.len()].copy_from_slice(last);
        block[last.len()..].fill(0);
        file.write_at(block, begin + BLOCK + middle.len() as u64)?;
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

    fn segment(file: &Arc<dyn File>, number: u64) -> Active {
        let open = OpenFile { file: file.clone(), salt: 0 };
        let position = Position { at: 1_024, lsn: 0, chain: 0 };
        Active { number, open, position, start: 1_024, size: SIZE }
    }

    fn new_file(dir: &Path) -> Arc<dyn File> {
        let file = RealFileSystem.create(&dir.join("segment")).unwrap();
        file.allocate(SIZE).unwrap();
        file.write_at(&[9; 1_024], 0).unwrap();
        file
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Whatever the lengths, and also where somebody else goes on.
        #[test]
        fn batches_stand_one_behind_the_other(
            batches in prop::collection::vec((1_usize..200, any::<bool>()), 1..12),
        ) {
            let dir = tempfile::tempdir().unwrap();
            let file = new_file(dir.path());
            let (mut active, mut blocks) = (segment(&file, 1), Blocks::default());
            let mut wanted = vec![9; 1_024];
            for (number, (sectors, anew)) in (1..).zip(batches) {
                let batch = vec![number; sectors * 512];
                if SIZE < active.position.at + batch.len() as u64 {
                    break;
                }
                if anew {
                    blocks = Blocks::default();
                }
                blocks.write(&active, &batch).unwrap();
                active.position.at += batch.len() as u64;
                wanted.extend(batch);
                // Also what the kernel has in its cache by now.
                let mut read = vec![1; wanted.len()];
                file.read_at(&mut read, 0).unwrap();
                prop_assert!(read == wanted);
            }
            prop_assert_eq!(file.size().unwrap(), SIZE, "it takes no more than was reserved");
        }
    }

    #[test]
    fn another_segment_keeps_its_own_beginning() {
        let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut blocks = Blocks::default();
        blocks.write(&segment(&new_file(one.path()), 1), &[1; 512]).unwrap();
        let file = new_file(other.path());
        let next = Position { at: 1_536, lsn: 0, chain: 0 };
        file.write_at(&[8; 512], 1_024).unwrap();
        blocks.write(&Active { position: next, ..segment(&file, 2) }, &[2; 512]).unwrap();
        let mut read = [0; 2_048];
        file.read_at(&mut read, 0).unwrap();
        assert!(read[..1_024] == [9; 1_024] && read[1_024..1_536] == [8; 512]);
        assert!(read[1_536..] == [2; 512]);
    }
}
