//! The in-memory state of all groups and segments, built by applying the log's records.
//!
//! The writer and recovery apply the same operations in the same order, so they cannot disagree.
//! Readers share the state with the writer behind a lock that is never held during I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use consensus::{Entry, GroupId, HardState, Index, Term};

use super::ranges::{Ranges, Span};
use super::runs::{self, Run};
use super::tail_cache::{Tail, TailCache};
use crate::error::Fault;
use crate::file_system::File;
use crate::mutants::{self, Mutant};
use crate::types::GroupState;
use crate::wal::format::parse_name;

/// The index of one group's log. Its live entries are `retained` and `base + 1 ..= last`.
#[derive(Debug, Default)]
pub(crate) struct Group {
    pub(crate) hard_state: HardState,
    /// The last index that a snapshot covers.
    pub(crate) base: u64,
    pub(crate) base_term: u64,
    pub(crate) last: u64,
    pub(crate) last_term: u64,
    pub(crate) retained: Ranges,
    /// Sorted, disjoint; they hold every live entry.
    pub(crate) runs: Vec<Run>,
    /// True if the next entry must start a new run, for example after a truncation.
    pub(crate) split: bool,
    /// True while entries up to `base` are being backfilled.
    pub(crate) filling: bool,
    /// The last backfilled index, if the next one may extend its run.
    pub(crate) filled_to: Option<u64>,
    pub(crate) fault: Option<Fault>,
    pub(crate) tail: Tail,
}

impl Group {
    /// The live indexes inside `within`, in order.
    pub(crate) fn live(&self, within: Span) -> impl Iterator<Item = Span> + '_ {
        let tail = Span::new(self.base + 1, self.last).intersect(within);
        self.retained.within(within).chain(tail)
    }

    pub(crate) fn live_count(&self, within: Span) -> u64 {
        self.live(within).map(Span::len).sum()
    }

    /// The first live index at or above `index`.
    pub(crate) fn next_live(&self, index: u64) -> Option<u64> {
        self.live(Span::new(index, u64::MAX)).next().map(|span| span.start)
    }

    /// The run that holds the live entry `index`.
    pub(crate) fn run_of(&self, index: u64) -> Option<&Run> {
        let at = self.runs.partition_point(|run| run.span.end < index);
        self.runs.get(at).filter(|run| run.span.start <= index)
    }

    /// Iterates over the runs in `segments`, which must be sorted.
    pub(crate) fn runs_in<'a>(&'a self, segments: &'a [u64]) -> impl Iterator<Item = &'a Run> {
        let oldest = segments.first().copied().unwrap_or(u64::MAX);
        let is_selected =
            move |run: &&Run| run.segment >= oldest && segments.binary_search(&run.segment).is_ok();
        self.runs.iter().filter(is_selected)
    }

    /// Estimates the size of the live entries of `run`, which is in `segment`.
    fn live_bytes(&self, run: &Run, segment: &Segment) -> u64 {
        let live_entries = self.live_count(run.span);
        let estimate = run.live_bytes(live_entries);
        // The estimates of a newly written cold segment must add up to its size, or it would be
        // rewritten again.
        if live_entries >= run.entries || segment.cold || run.points.is_empty() {
            return estimate;
        }
        estimate.min(run.live_bytes_limit(|index| self.next_live(index) == Some(index)))
    }

    /// The term of an entry that is live, or was compacted last.
    pub(crate) fn term(&self, index: u64) -> Option<u64> {
        if index == self.last {
            return Some(self.last_term);
        }
        if index == self.base {
            return Some(self.base_term);
        }
        self.live(Span::new(index, index)).next()?;
        self.run_of(index).map(|run| run.term)
    }

    pub(crate) fn state(&self) -> GroupState {
        let inclusive = |span: Span| Index(span.start)..=Index(span.end);
        GroupState {
            hard_state: self.hard_state,
            first: Index(self.base + 1),
            last: Index(self.last),
            last_term: Term(self.last_term),
            compacted_term: Term(self.base_term),
            retained: self.retained.spans().map(inclusive).collect(),
            filling: self.filling && !mutants::is(Mutant::FillingForgotten),
            faulty: self.fault.clone(),
        }
    }

    /// Indexes an appended entry. In a corrupt log, a gap may precede it.
    fn add(&mut self, entry: EntryLocation, segment: u64) {
        let EntryLocation { term, index, at, bytes } = entry;
        // A gap may hide truncated records with the same indexes, so it ends the run.
        let fits =
            |run: &Run| run.segment == segment && run.term == term && run.span.end + 1 == index;
        let split = self.split && !mutants::is(Mutant::NoSplit);
        if split || !self.runs.last().is_some_and(fits) {
            self.split = false;
            self.runs.push(Run::new(term, segment, index));
        }
        self.runs.last_mut().expect("the log has at least one run").add(index, at, bytes);
        self.last = index;
        self.last_term = term;
        self.filled_to = None;
    }

    fn truncate(&mut self, from: u64) {
        let before = from.saturating_sub(1).max(self.base);
        if before >= self.last {
            return;
        }
        self.last_term = self.term(before).unwrap_or(self.base_term);
        self.last = before;
        self.split = true;
        self.trim();
    }

    fn compact(&mut self, through: u64, keep: &Ranges) {
        let none = Ranges::default();
        let keep = if mutants::is(Mutant::KeptDropped) { &none } else { keep };
        let through = through + u64::from(mutants::is(Mutant::CompactOneMore));
        let below = self.live(Span::new(1, through));
        let mut retained = Ranges::from_spans(below).intersect(keep);
        for span in self.retained.within(Span::new(through + 1, u64::MAX)) {
            retained.insert(span);
        }
        if through > self.base {
            self.base_term = self.term(through).unwrap_or(self.base_term);
            self.base = through;
            self.last = self.last.max(through);
        }
        self.retained = retained;
        self.trim();
    }

    /// Restarts the log at `next` and retains `keep` below it. A faulty group retains nothing.
    fn reset(&mut self, next: u64, term: u64, keep: &Ranges) {
        let hard_state = self.hard_state;
        let base = next.saturating_sub(1);
        let mut restarted = Self {
            hard_state,
            base,
            base_term: term,
            last: base,
            last_term: term,
            ..Self::default()
        };
        let drops_all = mutants::is(Mutant::ResetDropsKept);
        if self.fault.is_none() && !drops_all {
            let below = self.live(Span::new(1, base));
            restarted.retained = Ranges::from_spans(below).intersect(keep);
            restarted.runs = std::mem::take(&mut self.runs);
            restarted.split = true;
        }
        *self = restarted;
        self.trim();
    }

    pub(crate) fn trim(&mut self) {
        let mut runs = std::mem::take(&mut self.runs);
        runs::trim(&mut runs, |span| {
            let mut live = self.live(span);
            let first = live.next()?;
            let last = live.last().unwrap_or(first);
            Some(Span::new(first.start, last.end))
        });
        self.runs = runs;
    }
}

/// The term, index and location of an entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryLocation {
    pub(crate) term: u64,
    pub(crate) index: u64,
    pub(crate) at: u64,
    /// The length of the header and payload.
    pub(crate) bytes: u64,
}

/// A state change that a control record encodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Op {
    HardState { group: GroupId, hard_state: HardState },
    Truncate { group: GroupId, from: u64 },
    Compact { group: GroupId, through: u64, keep: Ranges },
    Reset { group: GroupId, next: u64, term: u64, keep: Ranges, filling: bool },
    Filled { group: GroupId },
    Remove { group: GroupId },
    Install(Install),
}

/// Switches the index from the segments `sources` to the cold segment `cold`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Install {
    pub(crate) cold: u64,
    /// The offset of the cold segment's footer.
    pub(crate) end: u64,
    pub(crate) sources: Vec<u64>,
    pub(crate) groups: Vec<(GroupId, Vec<Run>)>,
}

/// An open segment file and the seed of its checksums.
#[derive(Clone)]
pub(crate) struct OpenFile {
    pub(crate) file: Arc<dyn File>,
    pub(crate) salt: u32,
}

/// A segment that holds live entries, or the one being written.
pub(crate) struct Segment {
    /// The file has the format of a cold segment.
    pub(crate) cold: bool,
    /// It stays in arrival order, and is cold by its [index file](crate::wal::index_file).
    pub(crate) is_indexed: bool,
    /// It has an index file, although it may still be hot.
    pub(crate) has_index_file: bool,
    /// The offset of its first record.
    pub(crate) start: u64,
    /// The offset after its last durable record.
    pub(crate) end: u64,
    /// Length of the file.
    pub(crate) size: u64,
    /// The estimated size of its live entries.
    pub(crate) live_bytes: u64,
    /// `None` if the file is missing or its header is corrupt.
    pub(crate) open: Option<OpenFile>,
}

impl Segment {
    /// Creates the entry for a segment that is not open yet.
    pub(crate) fn listed(cold: bool, end: u64) -> Self {
        Self {
            cold,
            is_indexed: false,
            has_index_file: false,
            start: 0,
            end,
            size: 0,
            live_bytes: 0,
            open: None,
        }
    }

    /// Returns true if the segment has neither been rewritten nor been found good enough as it is.
    pub(crate) const fn is_hot(&self) -> bool {
        !self.cold && !self.is_indexed
    }
}

/// A [run table](crate::wal::run_table), as a checkpoint refers to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RunTable {
    /// Also the name of its files. Higher is newer.
    pub(crate) number: u64,
    /// The checksum and the length of each file.
    pub(crate) crc: u32,
    pub(crate) bytes: u64,
    /// The number of segments that it was written for.
    pub(crate) recorded_segments: u64,
    /// The segments for which it is still used, in ascending order.
    pub(crate) segments: Vec<u64>,
}

/// The run tables that the log depends on.
#[derive(Debug, Default)]
pub(crate) struct RunTables {
    /// The tables for the next checkpoint, oldest first. No segment is in two of them.
    pub(crate) current: Vec<RunTable>,
    /// The tables of the active segment's checkpoint.
    pub(crate) checkpointed: Vec<RunTable>,
    /// The numbers of the tables of the checkpoint before that, which is in `fallback_segment`.
    pub(crate) fallback: Vec<u64>,
    pub(crate) fallback_segment: u64,
}

/// All groups and all segments.
pub(crate) struct State {
    pub(crate) groups: BTreeMap<GroupId, Group>,
    pub(crate) segments: BTreeMap<u64, Segment>,
    pub(crate) run_tables: RunTables,
    pub(crate) cache: TailCache,
}

impl State {
    pub(crate) fn new(cache_bytes: usize) -> Self {
        Self {
            groups: BTreeMap::new(),
            segments: BTreeMap::new(),
            run_tables: RunTables::default(),
            cache: TailCache::new(cache_bytes),
        }
    }

    /// Indexes an entry in `segment`: as a backfill if its index is at or below the group's base,
    /// and otherwise as an append, which also adds `payload` to the tail cache.
    pub(crate) fn add_entry(
        &mut self,
        group: GroupId,
        segment: u64,
        entry: EntryLocation,
        payload: Option<Entry>,
    ) {
        let is_live = match self.groups.get_mut(&group) {
            Some(log) if entry.index <= log.base => {
                let is_new = log.refill(entry, segment);
                if is_new {
                    // The cache may still hold the entry that a compaction removed at this index.
                    self.cache.advance(&mut log.tail, entry.index + 1);
                }
                is_new
            }
            _ => {
                let log = self.groups.entry(group).or_default();
                log.add(entry, segment);
                if let Some(payload) = payload {
                    self.cache.push(group, &mut log.tail, payload);
                }
                true
            }
        };
        if is_live && let Some(segment) = self.segments.get_mut(&segment) {
            segment.live_bytes += entry.bytes;
        }
    }

    /// Keeps the tail cache within its bound.
    pub(crate) fn shrink_cache(&mut self) {
        self.cache.shrink(&mut self.groups, |group| &mut group.tail);
    }

    pub(crate) fn apply(&mut self, op: Op) {
        match op {
            Op::HardState { group, hard_state } => {
                self.groups.entry(group).or_default().hard_state = hard_state;
            }
            Op::Truncate { group, from } => self.change(group, |log, cache| {
                log.truncate(from);
                cache.truncate(&mut log.tail, log.last + 1);
            }),
            Op::Compact { group, through, keep } => self.change(group, |log, cache| {
                log.compact(through, &keep);
                let first = log.next_live(1).unwrap_or(log.last + 1);
                cache.advance(&mut log.tail, first);
            }),
            Op::Reset { group, next, term, keep, filling } => {
                self.groups.entry(group).or_default();
                self.change(group, |log, cache| {
                    cache.truncate(&mut log.tail, 0);
                    log.reset(next, term, &keep);
                    log.filling = filling;
                });
            }
            Op::Filled { group } => {
                if let Some(log) = self.groups.get_mut(&group) {
                    log.end_filling();
                }
            }
            Op::Remove { group } => {
                self.change(group, |log, cache| {
                    cache.truncate(&mut log.tail, 0);
                    log.reset(1, 0, &Ranges::default());
                });
                self.groups.remove(&group);
            }
            Op::Install(install) => self.install(&install),
        }
    }

    /// Applies an operation during recovery. An installed segment is opened and located later.
    pub(crate) fn replay(&mut self, op: Op) {
        if let Op::Install(Install { cold, end, .. }) = &op {
            self.segments.insert(*cold, Segment::listed(true, *end));
        }
        self.apply(op);
    }

    fn install(&mut self, install: &Install) {
        for (group, moved) in &install.groups {
            self.change(*group, |log, _| {
                runs::relocate(&mut log.runs, &install.sources, moved);
                // Two sources can hold parts of one run, so trim the result to the live entries.
                log.trim();
            });
        }
        // An inexact estimate would keep a source, which would then be rewritten again.
        self.recount_segments(&install.sources);
    }

    /// Modifies a group and updates the live bytes of its segments.
    fn change(&mut self, group: GroupId, change: impl FnOnce(&mut Group, &mut TailCache)) {
        let Some(log) = self.groups.get_mut(&group) else { return };
        account(&mut self.segments, log, u64::saturating_sub);
        change(log, &mut self.cache);
        account(&mut self.segments, log, u64::saturating_add);
    }

    /// Recomputes the live bytes of every segment. Needed after recovery.
    pub(crate) fn recount(&mut self) {
        for segment in self.segments.values_mut() {
            segment.live_bytes = 0;
        }
        for log in self.groups.values() {
            account(&mut self.segments, log, u64::saturating_add);
        }
    }

    /// Recomputes the live bytes of some segments, because the incremental updates are estimates.
    pub(crate) fn recount_segments(&mut self, numbers: &[u64]) {
        let mut numbers = numbers.to_vec();
        numbers.sort_unstable();
        for number in &numbers {
            if let Some(segment) = self.segments.get_mut(number) {
                segment.live_bytes = 0;
            }
        }
        for log in self.groups.values() {
            for run in log.runs_in(&numbers) {
                if let Some(segment) = self.segments.get_mut(&run.segment) {
                    segment.live_bytes += log.live_bytes(run, segment);
                }
            }
        }
    }

    /// Returns the segments without live entries. Excludes the active segment, and corrupt ones
    /// until their group is repaired.
    pub(crate) fn dead_segments(&self, active: u64) -> Vec<u64> {
        // The `live_bytes` estimate usually avoids the exact check.
        let empty = self.segments.iter().filter(|(_, segment)| segment.live_bytes == 0);
        let idle: Vec<u64> =
            empty.map(|(number, _)| *number).filter(|number| *number != active).collect();
        if idle.is_empty() {
            return idle;
        }
        let runs = self.groups.values().flat_map(|log| log.runs.iter().map(|run| run.segment));
        let faults = self.groups.values().filter_map(|log| log.fault.as_ref());
        let corrupt = faults.filter_map(|fault| parse_name(&fault.file).map(|name| name.number));
        let used: BTreeSet<u64> = runs.chain(corrupt).collect();
        idle.into_iter().filter(|number| !used.contains(number)).collect()
    }
}

/// Adds or subtracts a group's live bytes in each of its segments.
fn account(segments: &mut BTreeMap<u64, Segment>, log: &Group, update: fn(u64, u64) -> u64) {
    for run in &log.runs {
        if let Some(segment) = segments.get_mut(&run.segment) {
            let live = log.live_bytes(run, segment);
            segment.live_bytes = update(segment.live_bytes, live);
        }
    }
}
