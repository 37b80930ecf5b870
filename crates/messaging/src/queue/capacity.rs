//! Capacity checks, and eviction under [`Overflow::DropOldest`].

use super::cyclic_send::BlockedDeadLetters;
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

/// The number and total size of some messages.
#[derive(Clone, Copy, Default)]
struct Usage {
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
    fn up_to(&self, priority: u8) -> Usage {
        let mut usage = Usage::default();
        for level in &self.levels[..=usize::from(priority)] {
            usage.len += level.len;
            usage.bytes += level.bytes;
        }
        usage
    }
}

impl Queue {
    /// Ensures that all `new` messages fit, evicting older ones if the queue is configured to. A
    /// rejected send evicts nothing.
    pub(super) fn ensure_capacity<'a>(
        &mut self,
        new: impl Iterator<Item = &'a Outgoing>,
        blocked: BlockedDeadLetters,
    ) -> Result<(), SendRejection> {
        let mut added = Usage::default();
        let mut lowest_priority = u8::MAX;
        for message in new {
            added.len += 1;
            added.bytes = added.bytes.saturating_add(message.size.total());
            lowest_priority = lowest_priority.min(message.priority);
        }
        if mutants::is(Mutant::RoomForOne) {
            added.len = added.len.min(1);
        }
        if added.len == 0 {
            return Ok(());
        }
        // A rejection reports the actual usage, not the usage after eviction.
        let Err(rejection) = self.check_fit(self.usage(), added) else { return Ok(()) };
        if blocked == BlockedDeadLetters::Ignored
            && self.check_fit(self.unblocked_usage(), added).is_ok()
        {
            return Ok(());
        }
        let Some(eviction) = &self.eviction else { return Err(rejection) };

        // The queue can still hold messages above a `max_priority` that was lowered.
        let lowest_priority = lowest_priority.min(self.state.config.max_priority);
        let evictable = eviction.up_to(lowest_priority);
        let remaining =
            Usage { len: self.len() - evictable.len, bytes: self.state.bytes - evictable.bytes };
        if self.check_fit(remaining, added).is_err() {
            return Err(rejection);
        }
        while self.check_fit(self.usage(), added).is_err() {
            let oldest =
                self.eviction.as_ref().and_then(|eviction| eviction.oldest(lowest_priority));
            let oldest = oldest.expect("dropping these messages frees enough capacity");
            self.remove(MessageId(oldest));
            self.state.counters.dropped += 1;
        }
        Ok(())
    }

    fn usage(&self) -> Usage {
        Usage { len: self.len(), bytes: self.state.bytes }
    }

    fn unblocked_usage(&self) -> Usage {
        let blocked = self.state.outbox.blocked;
        Usage { len: self.len() - blocked.messages, bytes: self.state.bytes - blocked.record_bytes }
    }

    /// Checks that `used` and `added` together are within the queue's limits.
    fn check_fit(&self, used: Usage, added: Usage) -> Result<(), SendRejection> {
        let config = &self.state.config;
        if used.len.saturating_add(added.len) > config.max_messages {
            return Err(SendRejection::TooMany { len: used.len, max: config.max_messages });
        }
        if used.bytes.saturating_add(added.bytes) > config.max_bytes {
            return Err(SendRejection::TooBig { bytes: used.bytes, max: config.max_bytes });
        }
        Ok(())
    }
}
