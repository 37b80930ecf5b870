//! The interface between commands and the node's storage.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use replication::Position;
use replication::command::Record;

use crate::error::Result;

/// The records that commands run against. Keys include their key space.
pub trait Store {
    /// Returns the time in which records expire, and the wall clock, in Unix milliseconds.
    fn time_ms(&self) -> (u64, u64);

    /// Moves [`Self::time_ms`] to the present, before a further command of a batch.
    fn advance_time(&mut self) {}

    /// Reads the wall clock for `TIME`, in Unix microseconds.
    fn wall_clock_us(&self) -> u64 {
        let (_, wall_ms) = self.time_ms();
        wall_ms.saturating_mul(1000)
    }

    /// Returns whether the changes will be logged, which they are only on the primary.
    fn is_writable(&self) -> bool;

    /// Returns whether the store accepts only changes that shrink it.
    fn is_full(&self) -> bool {
        false
    }

    /// Returns whether the data exceeds `maxmemory`, and eviction cannot reduce it. This item is
    /// internal to Quartet.
    #[doc(hidden)]
    fn is_over_limit(&self) -> bool {
        false
    }

    /// Returns the time since the last use of a key, if the store tracks it. This item is internal to
    /// Quartet.
    #[doc(hidden)]
    fn idle_seconds(&self, _key: &[u8], _record: &Record) -> Option<u64> {
        None
    }

    /// Returns the counter of a key's uses under an LFU policy. This item is internal to Quartet.
    #[doc(hidden)]
    fn frequency(&self, _key: &[u8]) -> Option<u8> {
        None
    }

    /// Returns a record, unless it has expired.
    fn get(&mut self, key: &Bytes) -> Result<Option<Record>>;

    /// Reports a read of `key` to eviction, even if the key is absent. This item is internal to Quartet.
    #[doc(hidden)]
    fn record_read(&self, _key: &[u8]) {}

    /// Reports to eviction that a write has found `key`. This item is internal to Quartet.
    #[doc(hidden)]
    fn record_update(&self, _key: &[u8]) {}

    /// Returns whether `key` has expired, and its removal is not logged yet. Needs a writable store.
    fn has_expired(&mut self, _key: &Bytes) -> Result<bool> {
        Ok(false)
    }

    /// Lists up to `limit` records with `prefix` in order, and returns whether more follow. Their
    /// values may be omitted.
    fn list(
        &mut self,
        prefix: &Bytes,
        start: Bound<Bytes>,
        limit: usize,
    ) -> Result<(Vec<(Bytes, Record)>, bool)>;

    /// Like [`Self::list`], with the values. It may end the page early to bound its size, but not before
    /// the first record.
    fn list_with_values(
        &mut self,
        prefix: &Bytes,
        start: Bound<Bytes>,
        limit: usize,
    ) -> Result<(Vec<(Bytes, Record)>, bool)> {
        let (mut records, has_more) = self.list(prefix, start, limit)?;
        for (key, record) in &mut records {
            if let Some(complete) = self.get(key)? {
                *record = complete;
            }
        }
        Ok((records, has_more))
    }

    /// Returns whether every node that gets the changes can store [element records](crate::elements).
    /// Until then, each collection is one value.
    fn supports_elements(&self) -> bool {
        false
    }

    /// Returns whether the run delays no other client, so that a read may take long. See
    /// [`Output::needs_own_thread`](crate::Output::needs_own_thread).
    fn has_own_thread(&self) -> bool {
        false
    }

    /// Returns whether the caller handles [`Output::has_long_write`](crate::Output::has_long_write).
    fn moves_long_writes(&self) -> bool {
        false
    }

    /// Returns the memory that a long write may use, or 0 if the fixed limits apply. This item is
    /// internal to Quartet.
    #[doc(hidden)]
    fn write_budget_bytes(&self) -> usize {
        0
    }

    /// Returns whether every node can read a write that spans log entries. This item is internal to Quartet.
    #[doc(hidden)]
    fn supports_spanning_writes(&self) -> bool {
        false
    }

    /// Returns the position of the newest entry that reads see, if the store has a log. A record that
    /// is written later has a higher version.
    fn position(&self) -> Option<Position> {
        None
    }

    /// Makes the replies of this run wait until a failover can no longer undo what the run has read.
    fn require_commit(&mut self) {}

    /// Returns a counter that each later put of `key` increments. Needs a writable store.
    fn watch(&mut self, key: &Bytes) -> Arc<AtomicU64>;

    /// Returns whether a blocking command waits for `key`.
    fn is_awaited(&self, _key: &Bytes) -> bool {
        false
    }

    /// Returns whether the node has memory for replies of this total size.
    fn reserve(&mut self, bytes: usize) -> bool;
}
