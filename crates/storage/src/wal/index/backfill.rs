//! Backfill: adds the entries that an installed snapshot refers to and that this log lacks.
//!
//! They come from another member and are stored as ordinary records, recognized by an index at or
//! below the log's base. One that falls into a hole of a run splits the run, because a reader scans
//! a run in file order.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use consensus::{GroupId, Index};

use super::ranges::{Ranges, Span};
use super::runs::Run;
use super::state::{EntryLocation, Group, State};
use crate::mutants::{self, Mutant};

impl Group {
    /// Indexes an entry at or below `base`. Returns false if it is a duplicate or no backfill is in
    /// progress.
    pub(crate) fn refill(&mut self, entry: EntryLocation, segment: u64) -> bool {
        let EntryLocation { term, index, at, bytes } = entry;
        if !self.filling || self.live(Span::new(index, index)).next().is_some() {
            // The record is still on disk, so no run may continue across it.
            self.filled_to = None;
            return false;
        }
        let mut position = self.runs.partition_point(|run| run.span.start < index);
        let before = position.checked_sub(1);
        // An entry that falls into a hole of the preceding run splits that run.
        if let Some(before) = before
            && index < self.runs[before].span.end
            && !mutants::is(Mutant::RefillNoSplit)
        {
            // Clip both halves to their live entries, because the adjacent holes may be filled
            // later.
            let run = &self.runs[before];
            let last = self.retained.last_before(index).unwrap_or(run.span.start);
            let next = self.next_live(index).unwrap_or(run.span.end);
            let left = run.clipped(Span::new(run.span.start, last));
            let right = run.clipped(Span::new(next, run.span.end));
            self.runs.splice(before..=before, [left, right]);
        }
        // The entry extends the preceding run only if it directly follows that run's last record.
        let follows = |run: &Run| {
            let is_next = self.filled_to == Some(run.span.end);
            is_next && run.segment == segment && run.term == term
        };
        if !before.is_some_and(|before| follows(&self.runs[before])) {
            self.runs.insert(position, Run::new(term, segment, index));
            position += 1;
        }
        self.runs[position - 1].add(index, at, bytes);
        self.retained.insert(Span::new(index, index));
        self.filled_to = Some(index);
        true
    }

    /// Ends the backfill.
    pub(crate) fn end_filling(&mut self) {
        self.filling = false;
        self.filled_to = None;
        self.split = true;
        self.trim();
    }

    /// Estimates the size of the live entries in `within` from the average size in each run.
    pub(crate) fn bytes_within(&self, within: Span) -> u64 {
        let first = self.runs.partition_point(|run| run.span.end < within.start);
        let overlapping =
            self.runs[first..].iter().map_while(|run| Some((run, run.span.intersect(within)?)));
        overlapping.map(|(run, span)| run.live_bytes(self.live_count(span))).sum()
    }

    /// Returns the parts of `wanted` that are not live.
    pub(crate) fn missing(&self, wanted: &[RangeInclusive<Index>]) -> Vec<RangeInclusive<Index>> {
        let wanted = Ranges::from_indexes(wanted);
        let mut missing = Vec::new();
        for span in wanted.spans() {
            let mut from = span.start;
            for live in self.live(span) {
                if from < live.start {
                    missing.push(Index(from)..=Index(live.start - 1));
                }
                from = live.end + 1;
            }
            if from <= span.end {
                missing.push(Index(from)..=Index(span.end));
            }
        }
        missing
    }
}

impl State {
    /// Returns the groups with uncompacted entries in the oldest sealed hot segments, oldest first.
    pub(crate) fn pinning(&self, segments: usize) -> Vec<GroupId> {
        let active = self.segments.last_key_value().map(|(number, _)| *number);
        let hot = self.segments.iter().filter(|(_, segment)| segment.is_hot());
        let sealed = hot.map(|(number, _)| *number).filter(|number| Some(*number) != active);
        let oldest: BTreeSet<u64> = sealed.take(segments).collect();
        let mut pinning: BTreeMap<u64, Vec<GroupId>> = BTreeMap::new();
        for (group, log) in &self.groups {
            // A new snapshot releases only entries above `base`.
            let uncompacted = log.runs.iter().filter(|run| log.base < run.span.end);
            let pinned =
                uncompacted.map(|run| run.segment).filter(|number| oldest.contains(number));
            if let Some(first) = pinned.min() {
                pinning.entry(first).or_default().push(*group);
            }
        }
        pinning.into_values().flatten().collect()
    }
}
