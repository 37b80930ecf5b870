//! A small cache of recently read log entries that hold several messages.
//!
//! A batch is one log entry. Without the cache, a consumer that receives one message at a time
//! would read and checksum the whole entry for each, once it has left the WAL's memory. Committed
//! entries never change and group ids are never reused, so the cache needs no invalidation.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use consensus::{GroupId, Index};
use raft_node::Entry;

/// Most entries: they are searched one by one.
const MAX_ENTRIES: usize = 64;
/// Most bytes of them.
const MAX_BYTES: usize = 8 << 20;

/// The entries read last, of all groups.
#[derive(Debug, Default)]
pub(crate) struct EntryCache {
    kept: Mutex<CachedEntries>,
}

#[derive(Debug, Default)]
struct CachedEntries {
    /// The oldest first.
    entries: VecDeque<(GroupId, Entry)>,
    bytes: usize,
}

impl EntryCache {
    pub(crate) fn get(&self, group: GroupId, index: Index) -> Option<Entry> {
        let kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        let is_wanted = |(of, entry): &&(GroupId, Entry)| (*of, entry.index) == (group, index);
        // Who comes next most likely wants what came last.
        kept.entries.iter().rev().find(is_wanted).map(|(_, entry)| entry.clone())
    }

    /// Keeps an entry in place of the oldest. One that is kept already, or too large, is not.
    pub(crate) fn keep(&self, group: GroupId, entry: &Entry) {
        let len = entry.payload.len();
        if len > MAX_BYTES / 4 || self.get(group, entry.index).is_some() {
            return;
        }
        let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        kept.bytes += len;
        kept.entries.push_back((group, entry.clone()));
        while kept.entries.len() > MAX_ENTRIES || kept.bytes > MAX_BYTES {
            let Some((_, oldest)) = kept.entries.pop_front() else { return };
            kept.bytes -= oldest.payload.len();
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
    fn the_oldest_go_when_there_are_too_many_or_they_are_too_large() {
        let (recent, group) = (EntryCache::default(), GroupId(7));
        for index in 1..=MAX_ENTRIES as u64 + 1 {
            recent.keep(group, &entry(index, 10));
        }
        assert!(recent.get(group, Index(1)).is_none());
        assert_eq!(recent.get(group, Index(2)), Some(entry(2, 10)));
        assert!(recent.get(GroupId(8), Index(2)).is_none(), "another group's");
        for index in 100..105 {
            recent.keep(group, &entry(index, MAX_BYTES / 4));
            recent.keep(group, &entry(index, MAX_BYTES / 4));
        }
        let kept: Vec<_> = (1..200).filter(|at| recent.get(group, Index(*at)).is_some()).collect();
        assert_eq!(kept, [101, 102, 103, 104]);
        recent.keep(group, &entry(300, MAX_BYTES / 4 + 1));
        assert!(recent.get(group, Index(300)).is_none());
    }
}
