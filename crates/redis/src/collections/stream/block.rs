//! The ids of up to 100 consecutive entries of a stream, in about 4 bytes each.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{StreamId, decode, encode};
use crate::collections::corrupt;
use crate::error::Result;

/// The number of entries that are appended to one block. It is the size of a node in Redis, so that
/// approximate trimming leaves as many short entries as it does there.
pub(super) const BLOCK_ENTRIES: u8 = 100;

/// The location of one entry.
#[derive(Clone)]
pub(super) struct Slot {
    pub(super) id: StreamId,
    /// The number of entries that were appended to the stream before this one. It names the record.
    pub(super) serial: u64,
    /// The encoded entry, if it has no record of its own.
    pub(super) inline: Option<Bytes>,
}

/// The stored form of a [`Slot`]. It is relative to the start of the block and not to the previous
/// slot, so that an append decodes nothing and a removal always shrinks the block.
#[derive(Serialize, Deserialize)]
struct StoredSlot<'a> {
    serial_offset: u8,
    ms_offset: u64,
    sequence: u64,
    /// It is empty for an entry that has a record.
    inline: &'a [u8],
}

fn take_slot<'a>(slots: &mut &'a [u8]) -> Result<StoredSlot<'a>> {
    let (slot, rest) = postcard::take_from_bytes(slots).map_err(|_| corrupt())?;
    *slots = rest;
    Ok(slot)
}

/// Returns the bytes after the first `count` slots.
fn skip_slots(mut slots: &[u8], count: usize) -> Result<&[u8]> {
    for _ in 0..count {
        take_slot(&mut slots)?;
    }
    Ok(slots)
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Block {
    /// The id of the entry that was appended first, which may have been removed.
    base_id: StreamId,
    base_serial: u64,
    /// The number and the total size of the entries that were appended, including removed ones.
    appended: u8,
    appended_bytes: usize,
    len: u8,
    /// A sequence of [`StoredSlot`].
    slots: Bytes,
}

impl Block {
    pub(super) fn len(&self) -> usize {
        self.len.into()
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) const fn is_full(&self) -> bool {
        self.appended >= BLOCK_ENTRIES
    }

    /// Returns a lower bound of its ids, which is greater than all ids of earlier blocks.
    pub(super) const fn base_id(&self) -> StreamId {
        self.base_id
    }

    pub(super) const fn slot_bytes(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn average_entry_bytes(&self) -> usize {
        self.appended_bytes / usize::from(self.appended.max(1))
    }

    /// Appends the slot of an entry of `entry_bytes`. The block must not be full.
    pub(super) fn push(&mut self, slot: &Slot, entry_bytes: usize) {
        if self.appended == 0 {
            self.base_id = slot.id;
            self.base_serial = slot.serial;
        }
        self.slots = [&self.slots[..], &self.encode_slot(slot)].concat().into();
        self.appended += 1;
        self.appended_bytes += entry_bytes;
        self.len += 1;
    }

    /// Removes the slots at `indexes`. A block that becomes empty starts again.
    pub(super) fn remove(&mut self, indexes: Range<usize>) -> Result<()> {
        if indexes.len() == self.len() {
            *self = Self::default();
            return Ok(());
        }
        let from_start = skip_slots(&self.slots, indexes.start)?;
        let before = &self.slots[..self.slots.len() - from_start.len()];
        let after = skip_slots(from_start, indexes.len())?;
        self.slots = [before, after].concat().into();
        self.len -= indexes.len() as u8;
        Ok(())
    }

    /// Returns the slots at `indexes`. It decodes none after them.
    pub(super) fn slots(&self, indexes: Range<usize>) -> Result<Vec<Slot>> {
        let mut slots = Vec::with_capacity(indexes.len());
        let mut rest = skip_slots(&self.slots, indexes.start)?;
        let includes_last = indexes.end == self.len();
        for _ in indexes {
            let stored = take_slot(&mut rest)?;
            slots.push(Slot {
                id: self.id_of(&stored)?,
                serial: self.base_serial.saturating_add(stored.serial_offset.into()),
                inline: (!stored.inline.is_empty()).then(|| self.slots.slice_ref(stored.inline)),
            });
        }
        if rest.is_empty() == includes_last { Ok(slots) } else { Err(corrupt()) }
    }

    fn id_of(&self, stored: &StoredSlot<'_>) -> Result<StreamId> {
        let ms = self.base_id.ms.checked_add(stored.ms_offset).ok_or_else(corrupt)?;
        Ok(StreamId { ms, sequence: stored.sequence })
    }

    /// Returns the number of its entries whose id is smaller than `id`.
    pub(super) fn rank(&self, id: StreamId) -> Result<usize> {
        let mut rest = &self.slots[..];
        for index in 0..self.len() {
            if self.id_of(&take_slot(&mut rest)?)? >= id {
                return Ok(index);
            }
        }
        Ok(self.len())
    }

    /// Decodes the value of an item of the tree, which must have `weight` entries.
    pub(super) fn of_item(value: &Bytes, weight: usize) -> Result<Self> {
        let block: Self = decode(value)?;
        if block.len() == weight { Ok(block) } else { Err(corrupt()) }
    }

    fn encode_slot(&self, slot: &Slot) -> Bytes {
        encode(&StoredSlot {
            serial_offset: (slot.serial - self.base_serial) as u8,
            ms_offset: slot.id.ms - self.base_id.ms,
            sequence: slot.id.sequence,
            inline: slot.inline.as_deref().unwrap_or_default(),
        })
    }
}
