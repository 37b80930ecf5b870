//! The entries of a stream, by id and by position.
//!
//! Each entry is a record under the tag `s` and a serial number. Its id cannot be the key, because
//! `XSETID` allows an id again after it was trimmed, and a discarded range must not be written again.
//!
//! [`Block`]s map ids to serial numbers. The newest block, the *tail*, is part of the header. All others
//! are *sealed*: they are the items of a [`Tree`], whose root is the record `r`. An append therefore
//! writes only its entry and the header, except when it seals a block.
//!
//! The first entries of a stream are stored in their block, so that a short stream is one record.

use std::ops::ControlFlow::Continue;
use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::block::{BLOCK_ENTRIES, Block, Slot};
use super::{ENTRY_TREE, StreamId, decode, encode};
use crate::ITEM_BYTES;
use crate::collections::tree::{Item, Root, Tree};
use crate::collections::{ElementStore, corrupt};
use crate::error::Result;
use crate::keyspace::Keyspace;

pub(crate) const ENTRY_TAG: u8 = b's';
const ROOT_SUBKEY: &[u8] = b"r";
/// A stream without records keeps new entries in its header up to this size.
const MAX_INLINE_BYTES: usize = 1024;
/// Approximate trimming keeps a whole block only if its surplus entries are smaller than this.
const MAX_SURPLUS_BYTES: usize = 4096;
/// A range scan costs about as much as this many point reads.
const MIN_SCANNED_ENTRIES: usize = 16;
/// A read fetches at most this many entries before it checks their size.
const MAX_CHUNK_ENTRIES: usize = 512;
const CHUNK_BYTES: usize = 256 << 10;
/// Trimming deletes this many entries, and leaves the others to the sweep. It thus frees more bytes than
/// it adds, as a full store demands.
const MAX_DELETED_ENTRIES: usize = 100;

/// An entry of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StreamEntry {
    pub(crate) id: StreamId,
    /// The names and the values in turn.
    pub(crate) fields: Vec<Bytes>,
}

impl StreamEntry {
    pub(crate) fn is_subkey(subkey: &[u8]) -> bool {
        subkey.first() == Some(&ENTRY_TAG)
    }

    pub(crate) fn decode(stored: &Bytes) -> Result<Self> {
        let (ms, sequence, fields): (u64, u64, Vec<&[u8]>) =
            postcard::from_bytes(stored).map_err(|_| corrupt())?;
        let fields = fields.into_iter().map(|field| stored.slice_ref(field)).collect();
        Ok(Self { id: StreamId { ms, sequence }, fields })
    }

    /// Returns an upper bound of its size in a reply.
    pub(crate) fn reply_bytes(&self) -> usize {
        let field_bytes: usize = self.fields.iter().map(|field| field.len() + ITEM_BYTES).sum();
        // An id of up to 41 characters, and the two arrays.
        field_bytes + 5 * ITEM_BYTES
    }

    fn of_slot(slot: &Slot, stored: &Bytes) -> Result<Self> {
        let entry = Self::decode(stored)?;
        if entry.id == slot.id { Ok(entry) } else { Err(corrupt()) }
    }
}

/// The order in which a range is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    OldestFirst,
    NewestFirst,
}

impl Direction {
    /// Removes the first `count` positions in this order from `positions`, and returns them.
    pub(crate) fn take(self, positions: &mut Range<usize>, count: usize) -> Range<usize> {
        let count = count.min(positions.len());
        match self {
            Self::OldestFirst => {
                positions.start += count;
                positions.start - count..positions.start
            }
            Self::NewestFirst => {
                positions.end -= count;
                positions.end..positions.end + count
            }
        }
    }
}

/// The part of a header that describes the entries.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct EntryIndex {
    /// The number and the total size of the entries that were ever appended.
    appended: u64,
    appended_bytes: u64,
    /// The number of entries in sealed blocks.
    sealed_len: usize,
    tail: Block,
}

/// The entries of an open stream.
pub(crate) struct StreamEntries {
    pub(super) elements: ElementStore,
    index: EntryIndex,
    /// The sealed blocks, once an operation has needed them.
    tree: Option<Tree>,
    is_tree_changed: bool,
}

impl StreamEntries {
    pub(super) const fn open(elements: ElementStore, index: EntryIndex) -> Self {
        Self { elements, index, tree: None, is_tree_changed: false }
    }

    /// Writes the changed blocks, and returns the parts of the header.
    pub(super) fn save(
        mut self,
        keyspace: &mut Keyspace<'_>,
    ) -> Result<(ElementStore, EntryIndex)> {
        if let Some(tree) = self.tree.filter(|_| self.is_tree_changed) {
            let root = tree.save(keyspace, &mut self.elements)?;
            self.elements.put(keyspace, ROOT_SUBKEY, encode(&root))?;
        }
        Ok((self.elements, self.index))
    }

    pub(crate) fn len(&self) -> usize {
        self.index.sealed_len + self.index.tail.len()
    }

    /// Returns the smallest number of blocks that can hold the entries.
    pub(crate) fn min_blocks(&self) -> usize {
        self.len().div_ceil(BLOCK_ENTRIES.into())
    }

    /// Estimates the size of the entries outside the header, from the average of all appended entries.
    pub(crate) fn estimate_bytes(&self) -> usize {
        if self.elements.id().is_none() { 0 } else { self.len() * self.average_entry_bytes() }
    }

    fn average_entry_bytes(&self) -> usize {
        (self.index.appended_bytes / self.index.appended.max(1)) as usize
    }

    /// Returns the number of entries whose id is smaller than `id`.
    pub(crate) fn rank(&mut self, keyspace: &mut Keyspace<'_>, id: StreamId) -> Result<usize> {
        let EntryIndex { sealed_len, tail, .. } = &self.index;
        if id == StreamId::ZERO {
            return Ok(0);
        }
        if *sealed_len == 0 || (!tail.is_empty() && id >= tail.base_id()) {
            return Ok(sealed_len + tail.rank(id)?);
        }
        let block_end = self.tree(keyspace)?.rank(keyspace, &id.to_key())?;
        let Some(last_position) = block_end.checked_sub(1) else { return Ok(0) };
        let (block, start) = self.sealed_block_at(keyspace, last_position)?;
        Ok(start + block.rank(id)?)
    }

    /// Returns the number of entries whose id is not greater than `id`.
    pub(crate) fn rank_after(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        id: StreamId,
    ) -> Result<usize> {
        match id.next() {
            Some(next) => self.rank(keyspace, next),
            None => Ok(self.len()),
        }
    }

    pub(crate) fn first_id(&mut self, keyspace: &mut Keyspace<'_>) -> Result<Option<StreamId>> {
        Ok(self.slot_at(keyspace, 0)?.map(|slot| slot.id))
    }

    pub(crate) fn last_id(&mut self, keyspace: &mut Keyspace<'_>) -> Result<Option<StreamId>> {
        Ok(self.slot_at(keyspace, self.len().saturating_sub(1))?.map(|slot| slot.id))
    }

    pub(crate) fn contains(&mut self, keyspace: &mut Keyspace<'_>, id: StreamId) -> Result<bool> {
        Ok(self.find(keyspace, id)?.is_some())
    }

    pub(crate) fn get(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        id: StreamId,
    ) -> Result<Option<StreamEntry>> {
        let Some((_, slot)) = self.find(keyspace, id)? else { return Ok(None) };
        self.read_slot(keyspace, &slot).map(Some)
    }

    /// Returns the entries at `positions`. It ends with the entry whose size in a reply makes the total
    /// exceed `max_bytes`.
    pub(crate) fn read(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        mut positions: Range<usize>,
        direction: Direction,
        max_bytes: usize,
    ) -> Result<Vec<StreamEntry>> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        while !positions.is_empty() {
            let chunk = direction.take(&mut positions, MAX_CHUNK_ENTRIES);
            let mut slots = Vec::with_capacity(chunk.len());
            let mut largest_average = 1;
            self.visit_blocks(keyspace, chunk, |block, indexes| {
                slots.extend(block.slots(indexes)?);
                largest_average = largest_average.max(block.average_entry_bytes());
                Ok(())
            })?;
            let mut unread = 0..slots.len();
            while !unread.is_empty() {
                let part = direction.take(&mut unread, CHUNK_BYTES.div_ceil(largest_average));
                let mut found = self.read_slots(keyspace, &slots[part])?;
                if direction == Direction::NewestFirst {
                    found.reverse();
                }
                for entry in found {
                    bytes += entry.reply_bytes();
                    entries.push(entry);
                    if bytes > max_bytes {
                        return Ok(entries);
                    }
                }
            }
        }
        Ok(entries)
    }

    /// Appends an entry, whose id must be greater than all others.
    pub(super) fn append(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        id: StreamId,
        fields: &[Bytes],
    ) -> Result<()> {
        let content_bytes: usize = fields.iter().map(Bytes::len).sum();
        keyspace.check_size("the stream entry", content_bytes)?;
        if self.index.tail.is_full() {
            self.seal_tail(keyspace)?;
        }
        let stored = encode(&(id.ms, id.sequence, fields));
        let entry_bytes = stored.len();
        let mut slot = Slot { id, serial: self.index.appended, inline: None };
        let has_records = self.elements.id().is_some();
        if has_records || self.index.tail.slot_bytes() + entry_bytes > MAX_INLINE_BYTES {
            self.elements.put(keyspace, &subkey(slot.serial), stored)?;
        } else {
            slot.inline = Some(stored);
        }
        self.index.tail.push(&slot, entry_bytes);
        self.index.appended += 1;
        self.index.appended_bytes += entry_bytes as u64;
        Ok(())
    }

    /// Removes one entry. Returns whether it has existed.
    pub(super) fn remove(&mut self, keyspace: &mut Keyspace<'_>, id: StreamId) -> Result<bool> {
        let Some((position, slot)) = self.find(keyspace, id)? else { return Ok(false) };
        self.delete_record(keyspace, &slot)?;
        self.remove_from_block(keyspace, position..position + 1)?;
        Ok(true)
    }

    /// Rounds a number of oldest entries down to whole blocks, unless that keeps too many bytes.
    pub(crate) fn round_to_blocks(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        count: usize,
    ) -> Result<usize> {
        let mut rounded = count;
        self.visit_blocks(keyspace, count..count + 1, |block, indexes| {
            if indexes.start * block.average_entry_bytes() <= MAX_SURPLUS_BYTES {
                rounded -= indexes.start;
            }
            Ok(())
        })?;
        Ok(rounded)
    }

    /// Removes the `count` oldest entries.
    pub(super) fn remove_oldest(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        count: usize,
    ) -> Result<()> {
        let deleted = self.slots(keyspace, 0..count.min(MAX_DELETED_ENTRIES))?;
        for slot in &deleted {
            self.delete_record(keyspace, slot)?;
        }
        if let Some(last_deleted) = deleted.get(MAX_DELETED_ENTRIES - 1)
            && count > MAX_DELETED_ENTRIES
        {
            let end =
                self.slot_at(keyspace, count)?.map_or(self.index.appended, |kept| kept.serial);
            self.elements.discard(keyspace, &subkey(last_deleted.serial + 1), &subkey(end))?;
        }

        let in_whole_blocks = if count >= self.index.sealed_len {
            self.index.sealed_len
        } else {
            let (_, start) = self.sealed_block_at(keyspace, count)?;
            start
        };
        if in_whole_blocks > 0 {
            self.change_tree(keyspace)?.remove_range(keyspace, 0..in_whole_blocks)?;
            self.index.sealed_len -= in_whole_blocks;
        }
        if count > in_whole_blocks {
            self.remove_from_block(keyspace, 0..count - in_whole_blocks)?;
        }
        Ok(())
    }

    fn tree(&mut self, keyspace: &mut Keyspace<'_>) -> Result<&mut Tree> {
        let tree = match self.tree.take() {
            Some(tree) => tree,
            None => {
                let tree = self.open_tree(keyspace)?;
                if tree.len() != self.index.sealed_len {
                    return Err(corrupt());
                }
                tree
            }
        };
        Ok(self.tree.insert(tree))
    }

    fn open_tree(&self, keyspace: &mut Keyspace<'_>) -> Result<Tree> {
        let stored = self.elements.get(keyspace, ROOT_SUBKEY)?;
        let root: Option<Root> = stored.as_ref().map(decode).transpose()?;
        Tree::open(self.elements, ENTRY_TREE, &root.unwrap_or_default())
    }

    /// Lets a repair read a tree that is older than the header. The tail does not continue such a tree,
    /// and is left out. The caller must not save the stream.
    pub(crate) fn accept_stale_tree(&mut self, keyspace: &mut Keyspace<'_>) {
        if let Ok(tree) = self.open_tree(keyspace)
            && tree.len() != self.index.sealed_len
            && self.index.sealed_len > 0
        {
            self.index.sealed_len = tree.len();
            self.index.tail = Block::default();
        }
    }

    fn change_tree(&mut self, keyspace: &mut Keyspace<'_>) -> Result<&mut Tree> {
        self.is_tree_changed = true;
        self.tree(keyspace)
    }

    fn seal_tail(&mut self, keyspace: &mut Keyspace<'_>) -> Result<()> {
        let block = std::mem::take(&mut self.index.tail);
        let key = Bytes::copy_from_slice(&block.base_id().to_key());
        let item = Item { weight: block.len(), ..Item::keyed(key, encode(&block)) };
        let end = self.index.sealed_len;
        self.change_tree(keyspace)?.edit_at(keyspace, end, |items, _| items.push(item))?;
        self.index.sealed_len += block.len();
        Ok(())
    }

    /// Returns the sealed block that has `position`, and the position of its first entry.
    fn sealed_block_at(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        position: usize,
    ) -> Result<(Block, usize)> {
        let (items, start) = self.tree(keyspace)?.items(keyspace, position..position + 1)?;
        let item = items.first().ok_or_else(corrupt)?;
        Ok((Block::of_item(&item.value, item.weight)?, start))
    }

    /// Removes the slots at `positions`, which are in one block.
    fn remove_from_block(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        positions: Range<usize>,
    ) -> Result<()> {
        if let Some(first) = positions.start.checked_sub(self.index.sealed_len) {
            return self.index.tail.remove(first..first + positions.len());
        }
        let (mut block, start) = self.sealed_block_at(keyspace, positions.start)?;
        let key = block.base_id().to_key();
        block.remove(positions.start - start..positions.end - start)?;
        self.change_tree(keyspace)?.edit_at(keyspace, start, |items, _| {
            for item in items.iter_mut().filter(|item| *item.key == key) {
                item.value = encode(&block);
                item.weight = block.len();
            }
            items.retain(|item| item.weight > 0);
        })?;
        self.index.sealed_len -= positions.len();
        Ok(())
    }

    /// Calls `visit` with each block that overlaps `positions`, and the indexes of the overlap in it.
    fn visit_blocks(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        positions: Range<usize>,
        mut visit: impl FnMut(&Block, Range<usize>) -> Result<()>,
    ) -> Result<()> {
        let mut visit_overlap = |block: &Block, start: usize| {
            let first = positions.start.saturating_sub(start);
            let end = positions.end.saturating_sub(start).min(block.len());
            if first < end { visit(block, first..end) } else { Ok(()) }
        };
        if positions.start < self.index.sealed_len {
            let (items, mut start) = self.tree(keyspace)?.items(keyspace, positions.clone())?;
            for item in items {
                visit_overlap(&Block::of_item(&item.value, item.weight)?, start)?;
                start += item.weight;
            }
        }
        visit_overlap(&self.index.tail, self.index.sealed_len)
    }

    fn slots(&mut self, keyspace: &mut Keyspace<'_>, positions: Range<usize>) -> Result<Vec<Slot>> {
        let mut slots = Vec::new();
        self.visit_blocks(keyspace, positions, |block, indexes| {
            slots.extend(block.slots(indexes)?);
            Ok(())
        })?;
        Ok(slots)
    }

    fn slot_at(&mut self, keyspace: &mut Keyspace<'_>, position: usize) -> Result<Option<Slot>> {
        Ok(self.slots(keyspace, position..position + 1)?.pop())
    }

    /// Returns the position and the slot of the entry `id`.
    fn find(&mut self, keyspace: &mut Keyspace<'_>, id: StreamId) -> Result<Option<(usize, Slot)>> {
        let position = self.rank(keyspace, id)?;
        let slot = self.slot_at(keyspace, position)?.filter(|slot| slot.id == id);
        Ok(slot.map(|slot| (position, slot)))
    }

    fn read_slot(&self, keyspace: &mut Keyspace<'_>, slot: &Slot) -> Result<StreamEntry> {
        let stored = match &slot.inline {
            Some(stored) => stored.clone(),
            None => self.elements.get(keyspace, &subkey(slot.serial))?.ok_or_else(corrupt)?,
        };
        StreamEntry::of_slot(slot, &stored)
    }

    /// Scans only records with consecutive serial numbers, between which there is no tombstone.
    fn read_slots(&self, keyspace: &mut Keyspace<'_>, slots: &[Slot]) -> Result<Vec<StreamEntry>> {
        let are_adjacent = |left: &Slot, right: &Slot| {
            left.serial + 1 == right.serial && left.inline.is_none() && right.inline.is_none()
        };
        let mut entries = Vec::with_capacity(slots.len());
        for run in slots.chunk_by(are_adjacent) {
            let mut unread = run.iter();
            if run.len() >= MIN_SCANNED_ENTRIES {
                // The scan leaves out the last entry, because it looks for one more record.
                let start = subkey(run[0].serial);
                self.elements.scan(keyspace, &start, run.len() - 1, |_, stored| {
                    let slot = unread.next().ok_or_else(corrupt)?;
                    entries.push(StreamEntry::of_slot(slot, &stored)?);
                    Ok(Continue(()))
                })?;
            }
            for slot in unread {
                entries.push(self.read_slot(keyspace, slot)?);
            }
        }
        Ok(entries)
    }

    fn delete_record(&self, keyspace: &mut Keyspace<'_>, slot: &Slot) -> Result<()> {
        match slot.inline {
            Some(_) => Ok(()),
            None => self.elements.delete(keyspace, &subkey(slot.serial)),
        }
    }
}

fn subkey(serial: u64) -> Vec<u8> {
    [&[ENTRY_TAG][..], &serial.to_be_bytes()].concat()
}
