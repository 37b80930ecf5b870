//! Searches one of fjall's tables with a given [`ReadAt`], because fjall's own search always waits for
//! the disk. It shares fjall's decoders, block cache and file descriptors.

use std::fs::File;
use std::sync::{Arc, OnceLock};

use fjall::{AbstractTree as _, Keyspace, UserKey};
use lsm_tree::table::block::BlockType;
use lsm_tree::table::block::decoder::ParsedItem as _;
use lsm_tree::table::filter::block::FilterBlock;
use lsm_tree::table::{Block, BlockHandle, DataBlock, IndexBlock};
use lsm_tree::{CompressionType, DescriptorTable, GlobalTableId, InternalValue, SeqNo, Table};

use super::page_cache::ReadAt;

/// A block is not in memory, or is unreadable. In the latter case, fjall's search reports the error.
#[derive(Debug)]
pub(super) struct Miss;

pub(super) struct PinnedTable {
    pub(super) table: Table,
    id: GlobalTableId,
    files: Option<Arc<DescriptorTable>>,
    /// Copies of the blocks that fjall pins but does not export.
    index_root: OnceLock<IndexBlock>,
    filter_root: OnceLock<IndexBlock>,
}

impl PinnedTable {
    pub(super) fn new(keyspace: &Keyspace, table: &Table) -> Self {
        Self {
            table: table.clone(),
            id: GlobalTableId::from((keyspace.tree.id(), table.id())),
            files: keyspace.tree.tree_config().descriptor_table.clone(),
            index_root: OnceLock::new(),
            filter_root: OnceLock::new(),
        }
    }

    pub(super) fn first_key(&self) -> &[u8] {
        self.table.metadata.key_range.min()
    }

    pub(super) fn last_key(&self) -> &[u8] {
        self.table.metadata.key_range.max()
    }

    /// Returns the newest item of `key`, which must be within the table's range.
    pub(super) fn get(
        &self,
        key: &[u8],
        hash: u64,
        read: ReadAt,
    ) -> Result<Option<InternalValue>, Miss> {
        if !self.may_contain(key, hash, read)? {
            return Ok(None);
        }
        Ok(self.data_block(key, read)?.point_read(key, SeqNo::MAX))
    }

    /// Returns the block with the first item from `key` on. `key` must not be after the last key.
    pub(super) fn data_block(&self, key: &[u8], read: ReadAt) -> Result<DataBlock, Miss> {
        let regions = &self.table.regions;
        let mut handle = if self.table.pinned_block_index_size() > 0 {
            seek(self.root(&self.index_root, regions.tli, read)?, key)?
        } else {
            seek(&self.index_block(regions.tli, read)?, key)?
        };
        if regions.index.is_some() {
            handle = seek(&self.index_block(handle, read)?, key)?;
        }
        self.block(handle, BlockType::Data, read).map(DataBlock::new)
    }

    /// Loads the block with the first item from `key` on, if there is one, and returns its last key.
    pub(super) fn load_block(&self, key: &[u8], read: ReadAt) -> Result<Option<UserKey>, Miss> {
        if key > self.last_key() {
            return Ok(None);
        }
        let block = self.data_block(key, read)?;
        let last = block.iter().next_back().ok_or(Miss)?;
        let item: InternalValue = last.materialize(block.as_slice());
        Ok(Some(item.key.user_key))
    }

    fn may_contain(&self, key: &[u8], hash: u64, read: ReadAt) -> Result<bool, Miss> {
        if let Some(filter) = &self.table.pinned_filter_block {
            return filter.maybe_contains_hash(hash).map_err(|_| Miss);
        }
        let handle = match self.table.regions.filter_tli {
            Some(root) => seek(self.root(&self.filter_root, root, read)?, key).ok(),
            None => self.table.regions.filter,
        };
        let Some(handle) = handle else { return Ok(true) };
        let filter = FilterBlock::new(self.block(handle, BlockType::Filter, read)?);
        filter.maybe_contains_hash(hash).map_err(|_| Miss)
    }

    fn root<'a>(
        &self,
        pinned: &'a OnceLock<IndexBlock>,
        handle: BlockHandle,
        read: ReadAt,
    ) -> Result<&'a IndexBlock, Miss> {
        if let Some(block) = pinned.get() {
            return Ok(block);
        }
        let block = self.index_block(handle, read)?;
        Ok(pinned.get_or_init(|| block))
    }

    fn index_block(&self, handle: BlockHandle, read: ReadAt) -> Result<IndexBlock, Miss> {
        self.block(handle, BlockType::Index, read).map(IndexBlock::new)
    }

    fn block(&self, handle: BlockHandle, kind: BlockType, read: ReadAt) -> Result<Block, Miss> {
        if let Some(block) = self.table.cache.get_block(self.id, handle.offset()) {
            return Ok(block);
        }
        let file = self.file()?;
        let mut bytes = vec![0_u8; handle.size() as usize];
        if !read(&file, &mut bytes, *handle.offset()) {
            return Err(Miss);
        }
        let compression = match kind {
            BlockType::Data => self.table.metadata.data_block_compression,
            BlockType::Index => self.table.metadata.index_block_compression,
            _ => CompressionType::None,
        };
        let block = Block::from_reader(&mut bytes.as_slice(), compression).map_err(|_| Miss)?;
        if block.header.block_type != kind {
            return Err(Miss);
        }
        self.table.cache.insert_block(self.id, handle.offset(), block.clone());
        Ok(block)
    }

    fn file(&self) -> Result<Arc<File>, Miss> {
        let files = self.files.as_ref().ok_or(Miss)?;
        if let Some(file) = files.access_for_table(&self.id) {
            return Ok(file);
        }
        let file = Arc::new(File::open(self.table.path.as_path()).map_err(|_| Miss)?);
        files.insert_for_table(self.id, Arc::clone(&file));
        Ok(file)
    }
}

/// Returns the first block that does not end before `key`.
fn seek(index: &IndexBlock, key: &[u8]) -> Result<BlockHandle, Miss> {
    let mut items = index.iter();
    if !items.seek(key, SeqNo::MAX) {
        return Err(Miss);
    }
    items.next().map(|item| BlockHandle::new(item.offset, item.size)).ok_or(Miss)
}
