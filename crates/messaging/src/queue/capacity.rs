//! Capacity checks, and eviction under [`Overflow::DropOldest`].

use super::table::Table;
use super::{Outgoing, Queue, SendRejection};
use crate::bits::Bits;
use crate::config::{Overflow, QueueConfig};
use crate::dispatch::LEVELS;
use crate::frame::RecordSize;
use crate::ids::MessageId;
use crate::mutants::{self, Mutant};

/// All messages in eviction order: by priority, then by age. Derived from the table.
#[derive(Clone, Debug)]
pub(super) struct EvictionIndex {
    levels: Vec<Level>,
}

#[derive(Clone, Debug, Default)]
struct Level {
    ids: Bits,
    len: u64,
    bytes: u64,
}

impl EvictionIndex {
    /// Builds the index, or returns `None` if the queue does not evict.
    pub(super) fn of(config: &QueueConfig, table: &Table) -> Option<Self> {
        if config.overflow == Overflow::Reject {
            return None;
        }
        let mut eviction = Self { levels: vec![Level::default(); LEVELS] };
        for (id, slot) in table.iter() {
            eviction.insert(id, slot.priority, slot.size);
        }
        Some(eviction)
    }

    pub(super) fn insert(&mut self, id: u64, priority: u8, size: RecordSize) {
        let level = &mut self.levels[usize::from(priority)];
        level.ids.insert(id);
        level.len += 1;
        level.bytes += size.total();
    }

    pub(super) fn remove(&mut self, id: u64, priority: u8, size: RecordSize) {
        let level = &mut self.levels[usize::from(priority)];
        level.ids.remove(id);
        level.len -= 1;
        level.bytes -= size.total();
    }

    /// Returns the next message to evict among those with at most this priority.
    fn oldest(&self, priority: u8) -> Option<u64> {
        self.levels[..=usize::from(priority)].iter().find_map(|level| level.ids.first())
    }

    /// Returns the count and size of the messages with at most this priority.
    fn up_to(&self, priority: u8) -> (u64, u64) {
        let levels = self.levels[..=usize::from(priority)].iter();
        levels.fold((0, 0), |(len, bytes), level| (len + level.len, bytes + level.bytes))
    }
}

impl Queue {
    /// Ensures that all `new` messages fit, evicting older ones if the queue is configured to. A
    /// rejected send evicts nothing.
    pub(super) fn ensure_capacity<'a>(
        &mut self,
        new: impl Iterator<Item = &'a Outgoing>,
    ) -> Result<(), SendRejection> {
        let max = self.state.config.max_priority;
        let (mut len, mut bytes, mut lowest) = (0, 0_u64, u8::MAX);
        for message in new {
            len += 1;
            bytes = bytes.saturating_add(message.size.total());
            lowest = lowest.min(message.priority);
        }
        if mutants::is(Mutant::RoomForOne) {
            len = len.min(1);
        }
        if len == 0 || self.fits(len, bytes).is_ok() {
            return Ok(());
        }
        // The queue can still hold messages above a `max_priority` that was lowered.
        let lowest = lowest.min(max);
        let (evictable, evictable_bytes) =
            self.eviction.as_ref().map_or((0, 0), |eviction| eviction.up_to(lowest));
        let (used, used_bytes) = (self.len() - evictable, self.state.bytes - evictable_bytes);
        self.fits_beside(used, used_bytes, len, bytes).map_err(|error| {
            // Report the actual usage, not the usage after eviction.
            self.fits(len, bytes).err().unwrap_or(error)
        })?;
        while self.fits(len, bytes).is_err() {
            let oldest = self.eviction.as_ref().and_then(|eviction| eviction.oldest(lowest));
            let oldest = oldest.expect("dropping these messages frees enough capacity");
            self.remove(MessageId(oldest));
            self.state.counters.dropped += 1;
        }
        Ok(())
    }

    fn fits(&self, len: u64, bytes: u64) -> Result<(), SendRejection> {
        self.fits_beside(self.len(), self.state.bytes, len, bytes)
    }

    fn fits_beside(
        &self,
        used: u64,
        used_bytes: u64,
        len: u64,
        bytes: u64,
    ) -> Result<(), SendRejection> {
        let config = &self.state.config;

        if used.saturating_add(len) > config.max_messages {
            return Err(SendRejection::TooMany { len: used, max: config.max_messages });
        }
        if used_bytes.saturating_add(bytes) > config.max_bytes {
            return Err(SendRejection::TooBig { bytes: used_bytes, max: config.max_bytes });
        }
        Ok(())
    }
}
