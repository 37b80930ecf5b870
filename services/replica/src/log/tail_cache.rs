//! Cache of the newest entries, from which the primary streams while its own WAL is still syncing.
//!
//! The WAL returns only durable entries. Without the cache, a quorum write would wait for two
//! fsyncs in sequence instead of in parallel.

use std::collections::VecDeque;
use std::sync::Arc;

use mutex::Mutex;
use replication::{Entry, Index};

/// Capacity. A replica that is further behind is served from the WAL.
const BYTES_MAX: usize = 8 * 1024 * 1024;

/// Written by the driver and read by the replication streams.
#[derive(Clone, Default)]
pub(crate) struct TailCache(Arc<Mutex<Window>>);

#[derive(Default)]
struct Window {
    entries: VecDeque<Entry>,
    bytes: usize,
}

impl TailCache {
    /// Adds entries that the WAL has accepted.
    pub(crate) fn push(&self, entries: &[Entry]) {
        let mut window = self.0.lock();
        for entry in entries {
            window.bytes += entry.command.len();
            window.entries.push_back(entry.clone());
        }
        while window.bytes > BYTES_MAX
            && let Some(oldest) = window.entries.pop_front()
        {
            window.bytes -= oldest.command.len();
        }
    }

    /// Empties the cache on a role change, because another primary may have different entries.
    pub(crate) fn clear(&self) {
        *self.0.lock() = Window::default();
    }

    /// Returns the entries from `from` on, up to `max_bytes` but at least one; none on a cache
    /// miss.
    pub(crate) fn read(&self, from: Index, max_bytes: usize) -> Vec<Entry> {
        let window = self.0.lock();
        let first = window.entries.partition_point(|entry| entry.position.index < from);
        let is_first = |entry: &Entry| entry.position.index == from;
        if !window.entries.get(first).is_some_and(is_first) {
            return Vec::new();
        }
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            let fits = bytes == 0 || bytes + entry.command.len() <= max_bytes;
            bytes += entry.command.len().max(1);
            fits
        };
        window.entries.range(first..).take_while(fits).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use replication::{Epoch, Head};

    use super::*;

    fn entries(count: usize, bytes: usize) -> Vec<Entry> {
        let mut head = Head::genesis("g");
        let next = |_| {
            let entry = head.extend(Epoch(1), Bytes::from(vec![0; bytes]));
            head = entry.head();
            entry
        };
        (0..count).map(next).collect()
    }

    #[test]
    fn read_returns_consecutive_entries_or_none() {
        let tail_cache = TailCache::default();
        assert!(tail_cache.read(Index(1), 100).is_empty());
        let entries = entries(5, 10);
        tail_cache.push(&entries);
        assert_eq!(tail_cache.read(Index(2), 25), entries[1..3]);
        assert_eq!(tail_cache.read(Index(5), 1), entries[4..], "at least one");
        assert!(tail_cache.read(Index(6), 100).is_empty());
    }

    #[test]
    fn oldest_entries_are_evicted() {
        let tail_cache = TailCache::default();
        tail_cache.push(&entries(20, BYTES_MAX / 10));
        assert!(tail_cache.read(Index(1), 1).is_empty());
        assert_eq!(tail_cache.read(Index(20), 1).len(), 1);
    }
}
