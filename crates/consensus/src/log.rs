//! In-memory view of the Raft log: run-length encoded terms, a cache of recent entries, and the
//! durable index.
//!
//! Older entries exist only on disk. Entries that are not durable yet are always cached.

use std::collections::VecDeque;

use crate::entry::Entry;
use crate::ids::{Index, Term};
use crate::mutants::{self, Mutant};

/// A run of consecutive entries with the same term. It ends where the next run starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TermRun {
    /// Index of the first entry of the run.
    pub first: Index,
    /// Term of every entry in the run.
    pub term: Term,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Slice {
    Entries(Vec<Entry>),
    /// The entries were evicted from the cache and must be read from disk.
    OnDisk,
    /// The entries were replaced by a snapshot.
    Compacted,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Log {
    /// The index of the last compacted entry.
    base: Index,
    /// The term of the last compacted entry.
    base_term: Term,
    runs: VecDeque<TermRun>,
    last: Index,
    durable: Index,
    /// Cache of the newest entries, ending at `last`.
    recent: VecDeque<Entry>,
    recent_bytes: usize,
}

impl Log {
    /// Creates the view of a fully durable log, with an empty cache.
    pub(crate) fn new(base: (Index, Term), runs: VecDeque<TermRun>, last: Index) -> Self {
        let (base, base_term) = base;
        Self {
            base,
            base_term,
            runs,
            last,
            durable: last,
            recent: VecDeque::new(),
            recent_bytes: 0,
        }
    }

    /// Returns the index of the last compacted entry.
    pub(crate) fn base(&self) -> Index {
        self.base
    }

    pub(crate) fn last(&self) -> Index {
        self.last
    }

    pub(crate) fn last_term(&self) -> Term {
        self.runs.back().map_or(self.base_term, |run| run.term)
    }

    pub(crate) fn durable(&self) -> Index {
        self.durable
    }

    /// Returns the term of an entry, or `None` if `index` is below the base or past the end.
    pub(crate) fn term(&self, index: Index) -> Option<Term> {
        if index == self.base {
            return Some(self.base_term);
        }
        if index < self.base || index > self.last {
            return None;
        }
        let after = self.runs.partition_point(|run| run.first <= index);
        Some(self.runs[after - 1].term)
    }

    /// Returns true if the log has this entry. By the Log Matching Property (§5.3), it then has all
    /// preceding entries too.
    pub(crate) fn matches(&self, index: Index, term: Term) -> bool {
        self.term(index) == Some(term)
    }

    /// Returns true if a log with this last entry is at least as up-to-date as this one (§5.4.1).
    pub(crate) fn is_behind_or_equal(&self, last_term: Term, last_index: Index) -> bool {
        if mutants::is(Mutant::LongerLogWins) {
            return (self.last, self.last_term()) <= (last_index, last_term);
        }
        (self.last_term(), self.last) <= (last_term, last_index)
    }

    /// Returns the highest index up to `at` whose term is at most `term`. A log that has `term` at
    /// `at` cannot match this one at any higher index.
    pub(crate) fn last_possible_match(&self, at: Index, term: Term) -> Index {
        let at = at.min(self.last);
        let after = self.runs.partition_point(|run| run.first <= at && run.term <= term);
        match self.runs.get(after) {
            Some(newer) if newer.first <= at => Index(newer.first.0 - 1).max(self.base),
            _ => at.max(self.base),
        }
    }

    pub(crate) fn push(&mut self, entry: Entry) {
        assert_eq!(entry.index, self.last.next(), "the log has no gaps");
        if self.last_term() != entry.term || self.runs.is_empty() {
            self.runs.push_back(TermRun { first: entry.index, term: entry.term });
        }
        self.last = entry.index;
        self.recent_bytes += entry.cost();
        self.recent.push_back(entry);
    }

    pub(crate) fn truncate(&mut self, from: Index) {
        while let Some(entry) = self.recent.pop_back_if(|entry| entry.index >= from) {
            self.recent_bytes -= entry.cost();
        }
        while self.runs.back().is_some_and(|run| run.first >= from) {
            self.runs.pop_back();
        }
        self.last = Index(from.0 - 1);
        self.durable = self.durable.min(self.last);
    }

    pub(crate) fn set_durable(&mut self, through: Index) {
        self.durable = self.durable.max(through.min(self.last));
    }

    /// Discards the entries up to `through`, which a snapshot covers.
    pub(crate) fn compact(&mut self, through: Index) {
        let Some(term) = self.term(through) else { return };
        if through <= self.base {
            return;
        }
        self.base = through;
        self.base_term = term;
        while self.runs.get(1).is_some_and(|next| next.first <= through.next()) {
            self.runs.pop_front();
        }
        if through == self.last {
            self.runs.clear();
        } else if let Some(run) = self.runs.front_mut() {
            run.first = run.first.max(through.next());
        }
        while let Some(entry) = self.recent.pop_front_if(|entry| entry.index <= through) {
            self.recent_bytes -= entry.cost();
        }
    }

    /// Restarts the log after a snapshot. The durable index is zero until the snapshot is durable.
    pub(crate) fn reset(&mut self, index: Index, term: Term) {
        *self = Self::new((index, term), VecDeque::new(), index);
        self.durable = Index::ZERO;
    }

    /// Marks the snapshot at the base of the log as not durable.
    pub(crate) fn clear_durable(&mut self) {
        self.durable = Index::ZERO;
    }

    /// Evicts the oldest cached entries until at most `max_bytes` remain. Keeps entries that are
    /// not durable or come after `settled`.
    pub(crate) fn shrink(&mut self, max_bytes: usize, settled: Index) {
        let settled = settled.min(self.durable);
        while self.recent_bytes > max_bytes
            && let Some(entry) = self.recent.pop_front_if(|entry| entry.index <= settled)
        {
            self.recent_bytes -= entry.cost();
        }
        if self.recent.is_empty() {
            self.recent = VecDeque::new();
        }
    }

    /// Returns up to `max_bytes` of entries starting at `from`. The first entry may exceed the
    /// limit.
    pub(crate) fn slice(&self, from: Index, max_bytes: usize) -> Slice {
        if from <= self.base {
            return Slice::Compacted;
        }
        if from > self.last {
            return Slice::Entries(Vec::new());
        }
        let first = Index(self.last.0 + 1 - self.recent.len() as u64);
        if from < first {
            return Slice::OnDisk;
        }
        let mut entries = Vec::new();
        let mut bytes = 0;
        for entry in self.recent.range((from.0 - first.0) as usize..) {
            bytes += entry.cost();
            if bytes > max_bytes && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        Slice::Entries(entries)
    }

    #[cfg(test)]
    pub(crate) fn has_cached_entries(&self) -> bool {
        !self.recent.is_empty()
    }

    /// Returns the size of the cached entries after `index`.
    pub(crate) fn bytes_after(&self, index: Index) -> usize {
        self.recent.iter().rev().take_while(|entry| entry.index > index).map(Entry::cost).sum()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn log(terms: &[u64]) -> Log {
        let mut log = Log::new((Index::ZERO, Term(0)), VecDeque::new(), Index::ZERO);
        for (at, term) in terms.iter().enumerate() {
            log.push(Entry::command(Term(*term), Index(at as u64 + 1), Bytes::from_static(b"x")));
        }
        log
    }

    fn terms(log: &Log) -> Vec<u64> {
        (log.base().0..=log.last().0).map(|at| log.term(Index(at)).unwrap().0).collect()
    }

    #[test]
    fn terms_are_run_length_encoded() {
        let log = log(&[1, 1, 2, 2, 2, 5]);
        assert_eq!(terms(&log), [0, 1, 1, 2, 2, 2, 5]);
        assert_eq!(log.runs.len(), 3);
        assert_eq!(log.term(Index(7)), None);
    }

    #[test]
    fn compaction_keeps_term_of_base_entry() {
        for through in 1..=6 {
            let mut log = log(&[1, 1, 2, 2, 2, 5]);
            log.compact(Index(through));
            assert_eq!(terms(&log), [0, 1, 1, 2, 2, 2, 5][through as usize..], "{through}");
            assert_eq!(log.slice(Index(through), 10), Slice::Compacted);
            log.push(Entry::command(Term(5), Index(7), Bytes::new()));
            log.push(Entry::command(Term(6), Index(8), Bytes::new()));
            assert_eq!(log.term(Index(8)), Some(Term(6)));
        }
    }

    #[test]
    fn truncation_drops_terms_entries_and_durable_index() {
        let mut log = log(&[1, 1, 2, 3]);
        log.set_durable(Index(4));
        log.truncate(Index(2));
        assert_eq!((log.last(), log.durable(), log.last_term()), (Index(1), Index(1), Term(1)));
        log.push(Entry::command(Term(9), Index(2), Bytes::new()));
        assert_eq!(terms(&log), [0, 1, 9]);
        assert_eq!(log.durable(), Index(1));
    }

    /// Accelerated backtracking (§5.3) must not skip an index at which the logs may match.
    #[test]
    fn last_possible_match_skips_newer_terms() {
        let log = log(&[1, 1, 2, 2, 5, 5]);
        for (at, term, expected) in
            [(6, 5, 6), (6, 4, 4), (6, 1, 2), (3, 9, 3), (9, 9, 6), (6, 0, 0), (2, 1, 2)]
        {
            assert_eq!(
                log.last_possible_match(Index(at), Term(term)),
                Index(expected),
                "{at} {term}"
            );
        }
    }

    #[test]
    fn only_durable_entries_are_evicted() {
        let mut log = log(&[1, 1, 1]);
        log.shrink(0, Index(9));
        assert!(matches!(log.slice(Index(1), 1000), Slice::Entries(entries) if entries.len() == 3));
        log.set_durable(Index(2));
        log.shrink(0, Index(9));
        assert_eq!(log.slice(Index(2), 1000), Slice::OnDisk);
        assert!(matches!(log.slice(Index(3), 0), Slice::Entries(entries) if entries.len() == 1));
        assert_eq!(log.slice(Index(4), 1000), Slice::Entries(Vec::new()));
    }
}
