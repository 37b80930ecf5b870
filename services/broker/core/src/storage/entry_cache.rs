//! A small cache of recently read log entries that hold several messages.
//!
//! A batch is one log entry. Without the cache, a consumer that receives one message at a time
//! would read and checksum the whole entry for each, once it has left the WAL's memory. Committed
//! entries never change and group ids are never reused, so the cache needs no invalidation.

use std::collections::VecDeque;

use consensus::{GroupId, Index};
use mutex::Mutex;
use raft_node::Entry;

use crate::memory::CopyWindow;

/// Maximum number of entries. It is small because the search is linear.
const MAX_ENTRIES: usize = 64;
const MAX_BYTES: usize = 8 << 20;

/// The most recently read entries of all groups.
#[derive(Debug, Default)]
pub(crate) struct EntryCache {
    cached: Mutex<CachedEntries>,
    /// Paces the reads of large messages from all queues, until they share their bodies.
    pub(super) read_window: CopyWindow,
}

#[derive(Debug, Default)]
struct CachedEntries {
    /// Oldest first.
    entries: VecDeque<(GroupId, Entry)>,
    bytes: usize,
}

impl EntryCache {
    pub(crate) fn get(&self, group: GroupId, index: Index) -> Option<Entry> {
        let cached = self.cached.lock();
        let is_match = |(entry_group, entry): &&(GroupId, Entry)| {
            (*entry_group, entry.index) == (group, index)
        };
        // The newest entry is the most likely hit.
        cached.entries.iter().rev().find(is_match).map(|(_, entry)| entry.clone())
    }

    /// Adds an entry and evicts the oldest. Ignores an entry that is already cached or too large.
    pub(crate) fn insert(&self, group: GroupId, entry: &Entry) {
        let len = entry.payload.len();
        if len > MAX_BYTES / 4 || self.get(group, entry.index).is_some() {
            return;
        }
        let mut cached = self.cached.lock();
        cached.bytes += len;
        cached.entries.push_back((group, entry.clone()));
        while cached.entries.len() > MAX_ENTRIES || cached.bytes > MAX_BYTES {
            let Some((_, oldest)) = cached.entries.pop_front() else { return };
            cached.bytes -= oldest.payload.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use consensus::Term;

    use super::*;

    fn entry(index: u64, len: usize) -> Entry {
        Entry::command(Term(1), Index(index), Bytes::from(vec![0; len]))
    }

    #[test]
    fn oldest_entries_are_evicted_at_count_or_size_limit() {
        let cache = EntryCache::default();
        let group = GroupId(7);
        for index in 1..=MAX_ENTRIES as u64 + 1 {
            cache.insert(group, &entry(index, 10));
        }
        assert!(cache.get(group, Index(1)).is_none());
        assert_eq!(cache.get(group, Index(2)), Some(entry(2, 10)));
        assert!(cache.get(GroupId(8), Index(2)).is_none(), "entries are cached per group");
        for index in 100..105 {
            cache.insert(group, &entry(index, MAX_BYTES / 4));
            cache.insert(group, &entry(index, MAX_BYTES / 4));
        }
        let cached: Vec<_> = (1..200).filter(|at| cache.get(group, Index(*at)).is_some()).collect();
        assert_eq!(cached, [101, 102, 103, 104]);
        cache.insert(group, &entry(300, MAX_BYTES / 4 + 1));
        assert!(cache.get(group, Index(300)).is_none());
    }
}
