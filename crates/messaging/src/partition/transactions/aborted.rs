//! The index of aborted transactions, from which a `read_committed` consumer learns what to drop.
//!
//! A consumer drops the batches of a listed producer from the transaction's first offset up to the next
//! abort marker of that producer, within one response. A committed transaction has no entry.

use std::ops::Range;

use imbl::{OrdSet, Vector};
use serde::{Deserialize, Serialize};

/// An aborted transaction that had records.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Aborted {
    pub(super) producer_id: u64,
    /// The offset of its first record.
    pub(super) first: u64,
    /// The end of the log after the abort, which is the offset after the marker if there is one.
    pub(super) end: u64,
    /// The last stable offset after the abort. No later entry has records below it.
    pub(super) stable_end: u64,
}

/// The aborted transactions of a partition. Cloning is O(1).
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct AbortedIndex {
    /// Ascending by `end`.
    entries: Vector<Aborted>,
    /// The `end` of each entry whose marker is not in the log. A response must not reach beyond it, or
    /// the consumer would also drop the producer's later batches.
    unmarked_ends: OrdSet<u64>,
}

impl AbortedIndex {
    pub(super) fn push(&mut self, aborted: Aborted) {
        self.entries.push_back(aborted);
    }

    /// Like [`Self::push`], for a transaction that has no marker in the log.
    pub(super) fn push_unmarked(&mut self, aborted: Aborted) {
        self.unmarked_ends.insert(aborted.end);
        self.push(aborted);
    }

    /// Treats each marker as missing for whose offset `is_stored` returns false.
    pub(super) fn find_lost_markers(&mut self, is_stored: impl Fn(u64) -> bool) {
        for aborted in &self.entries {
            if !is_stored(aborted.end - 1) {
                self.unmarked_ends.insert(aborted.end);
            }
        }
    }

    /// Sorts the entries, which a salvage adds in any order. No later transaction may have records below
    /// `stable_end`.
    pub(super) fn restore_order(&mut self, mut stable_end: u64) {
        let mut entries: Vec<Aborted> = self.entries.iter().copied().collect();
        entries.sort_by_key(|aborted| aborted.end);
        for aborted in entries.iter_mut().rev() {
            aborted.stable_end = stable_end;
            stable_end = stable_end.min(aborted.first);
        }
        self.entries = entries.into_iter().collect();
    }

    /// Returns the transactions that overlap `offsets`, in the order in which they ended.
    pub(super) fn overlapping(&self, offsets: Range<u64>) -> Vec<Aborted> {
        let mut found = Vec::new();
        for position in self.first_ending_after(offsets.start)..self.entries.len() {
            let aborted = self.entries[position];
            if aborted.first < offsets.end {
                found.push(aborted);
            }
            if aborted.stable_end >= offsets.end {
                break;
            }
        }
        found
    }

    /// Returns the offset at which a response that starts at `from` must end, if there is one.
    pub(super) fn next_unmarked_end(&self, from: u64) -> Option<u64> {
        self.unmarked_ends.range(from.saturating_add(1)..).next().copied()
    }

    /// Forgets the transactions that have no offset at or after `offset`.
    pub(super) fn forget_before(&mut self, offset: u64) {
        while self.entries.front().is_some_and(|oldest| oldest.end <= offset) {
            if let Some(oldest) = self.entries.pop_front() {
                self.unmarked_ends.remove(&oldest.end);
            }
        }
    }

    fn first_ending_after(&self, offset: u64) -> usize {
        // The comparison never yields `Equal`, so the search ends at the partition point.
        let compare = |aborted: &Aborted| aborted.end.cmp(&offset).then(std::cmp::Ordering::Less);
        let (Ok(position) | Err(position)) = self.entries.binary_search_by(compare);
        position
    }
}
