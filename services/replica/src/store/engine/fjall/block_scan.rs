//! Loads each block of a table just before fjall's scan needs it, because that scan always waits for
//! the disk.

use std::io::ErrorKind;

use fjall::UserKey;
use lsm_tree::InternalValue;

use super::pinned_table::Miss;

type Item = lsm_tree::Result<InternalValue>;

/// The last key of a block that is in memory. `None` leaves the rest of the table to fjall.
pub(super) type BlockEnd = Result<Option<UserKey>, Miss>;

pub(super) struct BlockScan<I, L> {
    items: I,
    /// Loads the block with the first item from a key on.
    load: L,
    block_end: BlockEnd,
    is_at_block_end: bool,
}

impl<I, L: Fn(&[u8]) -> BlockEnd> BlockScan<I, L> {
    /// Loads the first block of `items`, which start at `start`.
    pub(super) fn new(items: I, start: &[u8], load: L) -> Self {
        let block_end = load(start);
        Self { items, load, block_end, is_at_block_end: false }
    }
}

impl<I: Iterator<Item = Item>, L: Fn(&[u8]) -> BlockEnd> Iterator for BlockScan<I, L> {
    type Item = Item;

    fn next(&mut self) -> Option<Item> {
        if std::mem::take(&mut self.is_at_block_end)
            && let Ok(Some(end)) = &self.block_end
        {
            let mut successor = end.to_vec();
            successor.push(0);
            self.block_end = (self.load)(&successor);
        }
        let Ok(block_end) = &self.block_end else {
            return Some(Err(lsm_tree::Error::Io(ErrorKind::WouldBlock.into())));
        };
        let item = self.items.next()?;
        if let (Ok(item), Some(end)) = (&item, block_end) {
            self.is_at_block_end = item.key.user_key[..] == end[..];
        }
        Some(item)
    }
}

/// fjall's merge requires this trait, although all scans run forward.
impl<I: DoubleEndedIterator<Item = Item>, L: Fn(&[u8]) -> BlockEnd> DoubleEndedIterator
    for BlockScan<I, L>
{
    fn next_back(&mut self) -> Option<Item> {
        self.items.next_back()
    }
}

/// Returns whether a scan has failed because a block is not in memory.
pub(super) fn is_miss(error: &fjall::Error) -> bool {
    let fjall::Error::Storage(lsm_tree::Error::Io(error)) = error else { return false };
    error.kind() == ErrorKind::WouldBlock
}
