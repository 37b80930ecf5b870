//! The counters `entries-read` and `lag` of a group. They follow the rules of Redis 8, because
//! Redis 7.2 counts trimmed entries as lag.
//!
//! Both count the entries that were ever added. A deletion in the middle of the stream makes them unknown
//! until the group has passed it.

use crate::collections::stream::{Counters, GroupOffset, Stream, StreamId};
use crate::error::Result;
use crate::keyspace::Keyspace;

/// The facts about a stream from which the counters of its groups follow.
pub(super) struct StreamProgress {
    counters: Counters,
    len: u64,
    /// It is [`StreamId::ZERO`] for an empty stream.
    pub(super) first_id: StreamId,
}

impl StreamProgress {
    pub(super) fn of(keyspace: &mut Keyspace<'_>, stream: &mut Stream) -> Result<Self> {
        let first_id = stream.entries.first_id(keyspace)?.unwrap_or_default();
        Ok(Self { counters: stream.counters, len: stream.entries.len() as u64, first_id })
    }

    /// Moves the offset of a group to the entry `id`, which is the next after it.
    pub(super) fn advance(&self, offset: &mut GroupOffset, id: StreamId) {
        let previous_id = offset.last_delivered_id;
        let has_missed_entries = previous_id < self.first_id || self.has_gap_from(previous_id);
        offset.entries_read = match offset.entries_read {
            Some(count) if !has_missed_entries => Some(count.saturating_add(1)),
            _ => self.added_until(id),
        };
        offset.last_delivered_id = id;
    }

    /// Returns the number of entries that a group has yet to read, if it is known.
    pub(super) fn lag(&self, offset: GroupOffset) -> Option<i64> {
        let id = offset.last_delivered_id;
        if self.len == 0 || id.max(self.counters.max_deleted_id) < self.first_id {
            return Some(self.len.cast_signed());
        }
        let read = match offset.entries_read {
            Some(count) if !self.has_gap_from(id) => count,
            _ => self.added_until(id)?,
        };
        Some(self.counters.entries_added.wrapping_sub(read).cast_signed())
    }

    /// Returns whether `XDEL` has removed the entry `id` or a later one.
    fn has_gap_from(&self, id: StreamId) -> bool {
        let deleted = self.counters.max_deleted_id;
        deleted != StreamId::ZERO && deleted >= id
    }

    /// Returns the number of entries that were added up to and including `id`, if it is known. The stream
    /// must not be empty.
    fn added_until(&self, id: StreamId) -> Option<u64> {
        let Counters { last_id, max_deleted_id, entries_added } = self.counters;
        if id != StreamId::ZERO && id < max_deleted_id {
            return None;
        }
        if id == last_id {
            return Some(entries_added);
        }
        if id > self.first_id || self.has_gap_from(self.first_id) {
            return None;
        }
        let removed = entries_added.saturating_sub(self.len);
        Some(removed + u64::from(id == self.first_id))
    }
}
