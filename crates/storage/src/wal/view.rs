//! The read path: the durable state and entries of the log, accessible from any thread.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use consensus::{Entry, GroupId, Index, Term};
use mutex::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::format::file_name;
use super::index::ranges::{Ranges, Span};
use super::index::state::{Group, State};
use super::read::{EntryBuffer, ReadPlan, SegmentReadError};
use super::repair::DamageList;
use crate::error::{Fault, ReadError};
use crate::scrub::is_media_error;
use crate::types::GroupState;

/// Shares the durable state of a log with its writer. Clones are cheap.
#[derive(Clone)]
pub struct LogView {
    state: Arc<RwLock<State>>,
    dir: Arc<PathBuf>,
    pub(crate) damage: Arc<DamageList>,
    waits_for_repair: bool,
}

/// The next step of a read.
enum Step {
    End,
    /// The tail cache supplied entries; continue after them.
    Cached,
    Disk(ReadPlan),
    /// The segment is missing or too corrupt to open.
    Lost(u64),
}

impl LogView {
    pub(crate) fn new(state: State, dir: PathBuf) -> Self {
        Self {
            state: Arc::new(RwLock::new(state)),
            dir: Arc::new(dir),
            damage: Arc::default(),
            waits_for_repair: true,
        }
    }

    /// Returns a view whose reads fail instead of waiting for a repair.
    pub(crate) fn without_waits(&self) -> Self {
        Self { waits_for_repair: false, ..self.clone() }
    }

    /// Locks the state for a lookup.
    pub(crate) fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read()
    }

    pub(crate) fn state_mut(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write()
    }

    /// Returns the durable state of a group.
    #[must_use]
    pub fn group(&self, group: GroupId) -> Option<GroupState> {
        self.state().groups.get(&group).map(Group::state)
    }

    /// Returns true if the group is being backfilled.
    #[must_use]
    pub fn is_filling(&self, group: GroupId) -> bool {
        self.state().groups.get(&group).is_some_and(|group| group.filling)
    }

    /// Every group, sorted.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupId> {
        self.state().groups.keys().copied().collect()
    }

    /// The term of a live entry, or of the one before the first.
    #[must_use]
    pub fn term(&self, group: GroupId, index: Index) -> Option<Term> {
        self.state().groups.get(&group)?.term(index.0).map(Term)
    }

    /// Returns the parts of `wanted` that are not live.
    #[must_use]
    pub fn missing(
        &self,
        group: GroupId,
        wanted: &[RangeInclusive<Index>],
    ) -> Vec<RangeInclusive<Index>> {
        match self.state().groups.get(&group) {
            Some(log) => log.missing(wanted),
            None => wanted.iter().filter(|range| !range.is_empty()).cloned().collect(),
        }
    }

    /// See [`Wal::compactable_bytes`](super::Wal::compactable_bytes).
    pub(crate) fn compactable_bytes(
        &self,
        group: GroupId,
        through: Index,
        keep: &[RangeInclusive<Index>],
    ) -> u64 {
        let keep = Ranges::from_indexes(keep);
        let state = self.state();
        let Some(log) = state.groups.get(&group) else { return 0 };
        let mut bytes = 0;
        for run in &log.runs {
            let Some(covered) = run.span.intersect(Span::new(0, through.0)) else { break };
            let dropped = log.live(covered).map(|live| live.len() - keep.count(live)).sum();
            bytes += run.live_bytes(dropped);
        }
        bytes
    }

    /// Estimates the size of the live entries after index `after`.
    pub(crate) fn bytes_after(&self, group: GroupId, after: Index) -> u64 {
        let within = Span::new(after.0.saturating_add(1), u64::MAX);
        self.state().groups.get(&group).map_or(0, |log| log.bytes_within(within))
    }

    /// Returns the groups that pin the oldest segments; see [`Wal::pinning`](super::Wal::pinning).
    #[must_use]
    pub fn pinning(&self, segments: usize) -> Vec<GroupId> {
        self.state().pinning(segments)
    }

    /// Like [`read`](Self::read), from the tail cache only. Returns `None` if the first entry is
    /// not cached.
    #[must_use]
    pub fn cached(&self, group: GroupId, from: Index, max_bytes: usize) -> Option<Vec<Entry>> {
        let state = self.state();
        let log = state.groups.get(&group).filter(|log| log.fault.is_none())?;
        let first = log.next_live(from.0.max(1))?;
        let mut collected = EntryBuffer::new(max_bytes);
        let all = Ranges::from_spans([Span::new(first, u64::MAX - 1)]);
        collect_cached(log, &all, first, &mut collected).then_some(collected.entries)
    }

    /// Reads live entries starting at `from`, skipping compacted ones: up to `max_bytes` of
    /// payload, but at least one entry if any exists. Blocks on the disk on a tail cache miss.
    pub fn read(
        &self,
        group: GroupId,
        from: Index,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        let all = Ranges::from_spans([Span::new(from.0.max(1), u64::MAX - 1)]);
        self.collect(group, &all, EntryBuffer::new(max_bytes))
    }

    /// Like [`read`](Self::read), but commands may have an empty payload; see
    /// [`Wal::read_outline`](super::Wal::read_outline).
    pub fn read_outline(
        &self,
        group: GroupId,
        from: Index,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        let all = Ranges::from_spans([Span::new(from.0.max(1), u64::MAX - 1)]);
        self.collect(group, &all, EntryBuffer::outline(max_bytes))
    }

    /// Like [`read`](Self::read), restricted to `ranges`.
    pub fn read_ranges(
        &self,
        group: GroupId,
        ranges: &[RangeInclusive<Index>],
        max_bytes: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        let requested = Ranges::from_indexes(ranges);
        self.collect(group, &requested, EntryBuffer::new(max_bytes))
    }

    fn collect(
        &self,
        group: GroupId,
        requested: &Ranges,
        mut collected: EntryBuffer,
    ) -> Result<Vec<Entry>, ReadError> {
        loop {
            let next = collected.entries.last().map_or(1, |last| last.index.0 + 1);
            match self.step(group, requested, next, &mut collected)? {
                Step::End => return Ok(collected.entries),
                Step::Cached => (),
                Step::Lost(segment) => return Err(self.corrupt(group, segment, 0)),
                Step::Disk(plan) => match plan.read(&mut collected) {
                    Ok(None) => (),
                    Ok(Some(_)) => return Ok(collected.entries),
                    // The entries were moved or dropped during the read; look them up again.
                    Err(_) if !self.is_current(&plan) => (),
                    Err(error) => self.await_repair(&plan, error)?,
                },
            }
        }
    }

    /// Handles a failed read. Succeeds if a repair has moved or dropped the entries of `plan`.
    #[cold]
    fn await_repair(&self, plan: &ReadPlan, error: SegmentReadError) -> Result<(), ReadError> {
        let failed = |source| ReadError::Io { path: self.path(plan.segment), source };
        let has_session = self.damage.has_session();
        let at = match error {
            SegmentReadError::Corrupt(at) => at,
            SegmentReadError::Io(source) if has_session && is_media_error(&source) => plan.at,
            SegmentReadError::Io(source) => return Err(failed(source)),
        };
        self.report_damage(plan.segment, at);
        if has_session {
            let was_attempted = self.waits_for_repair && self.damage.wait_for_round();
            if !self.is_current(plan) {
                return Ok(());
            }
            if !was_attempted {
                return Err(failed(std::io::Error::other("it is damaged and not repaired yet")));
            }
        }
        Err(self.corrupt(plan.group, plan.segment, at))
    }

    /// Lists a segment as damaged, unless it has been released and possibly recycled.
    pub(crate) fn report_damage(&self, number: u64, offset: u64) {
        if let Some(segment) = self.state().segments.get(&number) {
            self.damage.add(number, Fault { file: file_name(number, segment.cold), offset });
        }
    }

    fn step(
        &self,
        group: GroupId,
        requested: &Ranges,
        from: u64,
        collected: &mut EntryBuffer,
    ) -> Result<Step, ReadError> {
        let state = self.state();
        let log = state.groups.get(&group).ok_or(ReadError::UnknownGroup { group })?;
        if let Some(Fault { file, offset }) = &log.fault {
            return Err(ReadError::Corrupt { group, file: self.dir.join(file), offset: *offset });
        }
        let Some(first) = next_wanted(log, requested, from) else { return Ok(Step::End) };
        let before = collected.entries.len();
        if collect_cached(log, requested, first, collected) {
            let added = collected.entries.len() > before;
            return Ok(if added { Step::Cached } else { Step::End });
        }
        Ok(plan(&state, group, log, requested, first))
    }

    /// Returns false if the entries of `plan` have been moved or dropped.
    fn is_current(&self, plan: &ReadPlan) -> bool {
        let state = self.state();
        let first = plan.wanted.first().map_or(0, |span| span.start);
        state.groups.get(&plan.group).and_then(|log| log.run_of(first)).is_some_and(|run| {
            run.segment == plan.segment
                && run.point_before(first).is_some_and(|point| u64::from(point.at) == plan.at)
        })
    }

    /// Marks the group as faulty, so that it serves no further reads, and returns the error.
    fn corrupt(&self, group: GroupId, segment: u64, offset: u64) -> ReadError {
        let file = self.path(segment);
        let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if let Some(log) = self.state_mut().groups.get_mut(&group) {
            log.fault.get_or_insert(Fault { file: name, offset });
        }
        tracing::error!(%group, file = %file.display(), offset, "log entry is corrupt on disk");
        self.damage.notify();
        ReadError::Corrupt { group, file, offset }
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn path(&self, segment: u64) -> PathBuf {
        let cold = self.state().segments.get(&segment).is_some_and(|segment| segment.cold);
        self.dir.join(file_name(segment, cold))
    }
}

/// Iterates over the indexes in `within` that are both requested and live.
fn wanted<'a>(
    log: &'a Group,
    requested: &'a Ranges,
    within: Span,
) -> impl Iterator<Item = Span> + 'a {
    requested.within(within).flat_map(|span| log.live(span))
}

fn next_wanted(log: &Group, requested: &Ranges, from: u64) -> Option<u64> {
    wanted(log, requested, Span::new(from, u64::MAX)).next().map(|span| span.start)
}

/// Collects requested entries from the tail cache, starting at `first`. Returns false if `first` is
/// not cached.
fn collect_cached(log: &Group, requested: &Ranges, first: u64, into: &mut EntryBuffer) -> bool {
    let Some(entries) = log.tail.from(first) else { return false };
    // Most tails have no holes, so one lookup usually suffices.
    let mut live = Span::new(1, 0);
    for entry in entries {
        let index = entry.index.0;
        if index > live.end {
            match wanted(log, requested, Span::new(index, u64::MAX)).next() {
                Some(next) => live = next,
                None => break,
            }
        }
        if index < live.start {
            continue;
        }
        if !into.has_capacity(entry.payload.len()) {
            break;
        }
        into.push(entry.clone());
    }
    true
}

/// Plans the read of `first` and the following entries of its run.
fn plan(state: &State, group: GroupId, log: &Group, requested: &Ranges, first: u64) -> Step {
    let Some(run) = log.run_of(first) else { return Step::End };
    let lost = Step::Lost(run.segment);
    let Some(segment) = state.segments.get(&run.segment) else { return lost };
    let Some(open) = segment.open.clone() else { return lost };
    let Some(point) = run.point_before(first) else { return lost };
    // The plan ends where the tail cache starts.
    let last = log.tail.first().map_or(run.span.end, |cached| run.span.end.min(cached - 1));
    let wanted =
        wanted(log, requested, Span::new(first, last.max(first))).take(MAX_SPANS).collect();
    Step::Disk(ReadPlan {
        group,
        segment: run.segment,
        open,
        at: u64::from(point.at),
        points: run.points_after(first).iter().take(MAX_POINTS).copied().collect(),
        limit: segment.end,
        wanted,
    })
}

/// Maximum number of points per plan. They span at least 16 MiB, beyond which a reader scans.
const MAX_POINTS: usize = 256;

/// Maximum number of ranges per plan. A fragmented log needs several plans.
const MAX_SPANS: usize = 1024;
