//! Segment garbage collection: copies live entries into a cold segment, so that their sources can
//! be released.
//!
//! A hot segment that is mostly live normally gets an [index file](super::index_file) instead. Any
//! other entry moves once, from its hot segment to a cold one. A cold segment is rewritten only when
//! most of it is dead, by a [sweep](super::sweep), or to merge small ones, which limits write
//! amplification.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use consensus::GroupId;

use super::cold::{ColdWriter, Contents, FinishedSegment};
use super::format::{HEADERS_LEN, cold_file_name, file_name};
use super::housekeeping::Work;
use super::index::ranges::Span;
use super::index::state::{Install, Op, OpenFile, Segment, State};
use super::index_file::Indexing;
use super::log::Log;
use super::read::{EntryBuffer, ReadPlan, SegmentReadError};
use super::repair::Copies;
use crate::config::Config;
use crate::error::{Fault, WriteError};
use crate::file_system::FileSystem;
use crate::mutants::{self, Mutant};

/// Maximum number of segments per rewrite. More sources give each group longer sequential runs.
const MAX_SOURCES: usize = 4;
/// Number of newest sealed segments to skip, because short-lived entries die there at no cost.
const YOUNG_SEGMENTS: usize = 2;
/// Number of small cold segments that triggers a merge. A segment is small below this fraction of
/// `segment_bytes`.
const MERGE_FACTOR: usize = 8;
/// Bytes of entries that are copied at a time.
const CHUNK_BYTES: usize = 256 * 1024;

/// A planned rewrite.
pub(crate) struct Rewrite {
    number: u64,
    salt: u32,
    sources: Vec<u64>,
    plans: Vec<ReadPlan>,
    /// Set if the source is known to be damaged.
    copies: Option<Copies>,
}

/// The result of a rewrite, not yet in effect.
pub(crate) struct Rewritten {
    number: u64,
    open: OpenFile,
    /// The offset of the footer.
    end: u64,
    size: u64,
    sources: Vec<u64>,
    contents: Contents,
    corrupt: Vec<CorruptEntry>,
    is_repair: bool,
}

/// The location of a corrupt entry that a rewrite found.
struct CorruptEntry {
    group: GroupId,
    segment: u64,
    offset: u64,
}

/// A sealed segment that may become the source of a rewrite.
#[derive(Clone, Copy)]
pub(crate) struct Candidate<'a> {
    pub(crate) number: u64,
    pub(crate) segment: &'a Segment,
}

/// Plans an index file or a rewrite into segment `number`, if either is worthwhile.
pub(crate) fn choose(log: &Log, number: u64) -> Option<Work> {
    let state = log.view.state();
    let candidates = candidates(log, &state);
    let sources = if log.is_full() {
        Vec::from_iter(choose_cheapest(&candidates, &log.config))
    } else {
        let mut excess = excess_hot(&candidates, &log.config);
        if let Some(&oldest) = excess.first() {
            // An index file is much cheaper than a rewrite, so only the other segments are copied.
            if let Some(indexing) = Indexing::plan(log, &state, oldest) {
                return Some(Work::Index(indexing));
            }
            excess.retain(|number| Indexing::plan(log, &state, *number).is_none());
            excess
        } else {
            let garbage = choose_garbage(&candidates, &log.config);
            if garbage.is_empty() {
                log.housekeeping.sweep.choose(&candidates, log.config.segment_bytes)
            } else {
                garbage
            }
        }
    };
    if sources.is_empty() {
        return None;
    }
    let plans = plans(&state, &sources);
    let salt = (log.file_system.nonce() >> 32) as u32;
    Some(Work::Rewrite(Rewrite { number, salt, sources, plans, copies: None }))
}

/// Returns the sealed segments that a rewrite may read, oldest first.
fn candidates<'a>(log: &Log, state: &'a State) -> Vec<Candidate<'a>> {
    // The segments of a faulty group are preserved for diagnosis and repair.
    let faulty = state.groups.values().filter(|group| group.fault.is_some());
    let preserved: BTreeSet<u64> =
        faulty.flat_map(|group| group.runs.iter().map(|run| run.segment)).collect();
    let damage = &log.view.damage;
    let awaits_repair = |number: u64| damage.has_session() && damage.contains(number);
    let mut candidates = Vec::new();
    for (&number, segment) in &state.segments {
        let is_sealed = number != log.active.number;
        if is_sealed
            && segment.open.is_some()
            && !preserved.contains(&number)
            && !awaits_repair(number)
        {
            candidates.push(Candidate { number, segment });
        }
    }
    candidates
}

impl Rewrite {
    /// Plans the rewrite of the damaged segment `source`, unless it has no entries to move.
    pub(crate) fn repair(log: &Log, number: u64, source: u64, mut copies: Copies) -> Option<Self> {
        copies.retain(|(group, index), copy| log.view.term(*group, *index) == Some(copy.term));
        let sources = vec![source];
        let copies = Some(copies);
        let plans = plans(&log.view.state(), &sources);
        let salt = (log.file_system.nonce() >> 32) as u32;
        (!plans.is_empty()).then_some(Self { number, salt, sources, plans, copies })
    }

    /// Writes the cold segment. Returns `None` if cancelled.
    pub(crate) fn run(
        &self,
        file_system: &dyn FileSystem,
        dir: &Path,
        cancel: &AtomicBool,
    ) -> Result<Option<Rewritten>, WriteError> {
        let temporary = dir.join(format!("{:016x}.new", self.number));
        let copied = self.copy(file_system, &temporary, cancel);
        if !matches!(copied, Ok(Some(_))) {
            // Free the space now. If this fails, the next start removes the file.
            let _ = file_system.remove(&temporary);
        }
        let failed = |source| WriteError { action: "rewrite", path: temporary.clone(), source };
        let Some(moved) = copied.map_err(failed)? else { return Ok(None) };
        let path = dir.join(cold_file_name(self.number));
        file_system.rename(&temporary, &path).map_err(failed)?;
        file_system.sync_dir(dir).map_err(failed)?;
        Ok(Some(moved))
    }

    fn copy(
        &self,
        file_system: &dyn FileSystem,
        path: &Path,
        cancel: &AtomicBool,
    ) -> io::Result<Option<Rewritten>> {
        let file = file_system.create(path)?;
        let mut writer = ColdWriter::new(&*file, self.number, self.salt);
        let mut corrupt: Vec<CorruptEntry> = Vec::new();
        for plan in &self.plans {
            // The plans are sorted by group, and a group with a corrupt entry is left out.
            if corrupt.last().is_some_and(|entry| entry.group == plan.group) {
                continue;
            }
            let copied = match &self.copies {
                Some(copies) => copy_damaged_run(plan, copies, &mut writer, cancel),
                None => copy_run(plan, &mut writer, cancel),
            };
            match copied {
                Ok(true) => (),
                Ok(false) => return Ok(None),
                Err(SegmentReadError::Io(error)) => return Err(error),
                Err(SegmentReadError::Corrupt(at)) => {
                    corrupt.push(CorruptEntry {
                        group: plan.group,
                        segment: plan.segment,
                        offset: at,
                    });
                    writer.drop_group(plan.group);
                }
            }
        }
        let FinishedSegment { footer_at: end, size, contents } = writer.finish()?;
        let open = OpenFile { file, salt: self.salt };
        let number = self.number;
        let sources = self.sources.clone();
        let is_repair = self.copies.is_some();
        Ok(Some(Rewritten { number, open, end, size, sources, contents, corrupt, is_repair }))
    }
}

/// Copies the entries of one plan. Returns false if cancelled.
fn copy_run(
    plan: &ReadPlan,
    writer: &mut ColdWriter<'_>,
    cancel: &AtomicBool,
) -> Result<bool, SegmentReadError> {
    let mut plan = plan.clone();
    loop {
        if cancel.load(Ordering::Relaxed) {
            return Ok(false);
        }
        let mut chunk = EntryBuffer::new(CHUNK_BYTES);
        let rest = plan.read(&mut chunk)?;
        for entry in &chunk.entries {
            writer.push(plan.group, entry).map_err(SegmentReadError::Io)?;
        }
        match rest {
            Some(rest) => plan.resume(rest),
            None => return Ok(true),
        }
    }
}

/// Like [`copy_run`], but takes unreadable entries from `copies`.
fn copy_damaged_run(
    plan: &ReadPlan,
    copies: &Copies,
    writer: &mut ColdWriter<'_>,
    cancel: &AtomicBool,
) -> Result<bool, SegmentReadError> {
    let visited = plan.visit_damaged(&mut |index, entry| {
        let entry = entry.as_ref().or_else(|| copies.get(&(plan.group, index)));
        let Some(entry) = entry else { return Ok(false) };
        writer.push(plan.group, entry)?;
        Ok(!cancel.load(Ordering::Relaxed))
    });
    let is_complete = visited.map_err(SegmentReadError::Io)?;
    // Unless it was cancelled, the visit stopped at an entry that has no copy.
    if !is_complete && !cancel.load(Ordering::Relaxed) {
        return Err(SegmentReadError::Corrupt(plan.at));
    }
    Ok(is_complete)
}

/// The segment to move on a full disk: the one that needs the least free space, among those that
/// would return at least 1/8 of a segment.
fn choose_cheapest(candidates: &[Candidate<'_>], config: &Config) -> Option<u64> {
    let worthwhile = candidates.iter().filter(|Candidate { segment, .. }| {
        let freed_bytes = segment.size.saturating_sub(segment.live_bytes);
        freed_bytes >= config.segment_bytes / 8
    });
    let cheapest = worthwhile.min_by_key(|candidate| candidate.segment.live_bytes)?;
    Some(cheapest.number)
}

/// The oldest hot segments, if there are more than `hot_segments`.
fn excess_hot(candidates: &[Candidate<'_>], config: &Config) -> Vec<u64> {
    let hot = candidates.iter().filter(|candidate| candidate.segment.is_hot());
    let mut hot: Vec<u64> = hot.map(|candidate| candidate.number).collect();
    // The active segment counts too.
    let hot_count = hot.len() + 1;
    if hot_count <= config.hot_segments {
        return Vec::new();
    }
    let old_count = hot.len().saturating_sub(YOUNG_SEGMENTS);
    hot.truncate(old_count.clamp(1, MAX_SOURCES));
    hot
}

/// The segments that are mostly dead, or else the small cold ones if there are many.
fn choose_garbage(candidates: &[Candidate<'_>], config: &Config) -> Vec<u64> {
    let (hot, cold): (Vec<&Candidate<'_>>, Vec<_>) =
        candidates.iter().partition(|candidate| candidate.segment.is_hot());
    let old_hot = &hot[..hot.len().saturating_sub(YOUNG_SEGMENTS)];
    let live_percent = u64::from(config.rewrite_live_percent);
    let mut sources = Vec::new();
    for candidate in old_hot {
        if is_mostly_dead(candidate.segment, live_percent) {
            sources.push(candidate.number);
        }
    }
    // The lower threshold for cold segments limits write amplification.
    for candidate in &cold {
        if is_mostly_dead(candidate.segment, live_percent / 2) {
            sources.push(candidate.number);
        }
    }
    if !sources.is_empty() {
        sources.truncate(MAX_SOURCES);
        return sources;
    }

    let small_bytes = config.segment_bytes / MERGE_FACTOR as u64;
    let small = cold.iter().filter(|candidate| candidate.segment.size < small_bytes);
    let small: Vec<u64> = small.map(|candidate| candidate.number).collect();
    if small.len() >= MERGE_FACTOR { small } else { Vec::new() }
}

/// Returns true if at most `live_percent` of the segment's data is live.
fn is_mostly_dead(segment: &Segment, live_percent: u64) -> bool {
    segment.live_bytes * 100 <= (segment.end - segment.start) * live_percent
}

/// Every live entry of the sources, by group, then by index.
pub(crate) fn plans(state: &State, sources: &[u64]) -> Vec<ReadPlan> {
    let mut plans = Vec::new();
    for (group, log) in state.groups.iter().filter(|(_, log)| log.fault.is_none()) {
        for run in log.runs.iter().filter(|run| sources.contains(&run.segment)) {
            let wanted: Vec<Span> = log.live(run.span).collect();
            let segment = &state.segments[&run.segment];
            let first = wanted.first().map_or(0, |span| span.start);
            let Some(open) = segment.open.clone() else { continue };
            let Some(point) = run.point_before(first) else { continue };
            plans.push(ReadPlan {
                group: *group,
                segment: run.segment,
                open,
                at: u64::from(point.at),
                points: run.points_after(first).to_vec(),
                limit: segment.end,
                wanted,
            });
        }
    }
    plans
}

impl Log {
    /// Stages the record that puts the move into effect.
    pub(crate) fn finish_rewrite(&mut self, moved: Rewritten) {
        for CorruptEntry { group, segment, offset } in moved.corrupt {
            self.view.report_damage(segment, offset);
            if moved.is_repair || self.view.damage.has_session() {
                continue;
            }
            let cold = self.view.state().segments.get(&segment).is_some_and(|segment| segment.cold);
            let fault = Fault { file: file_name(segment, cold), offset };
            tracing::error!(%group, %fault, "log entry is corrupt on disk");
            if let Some(log) = self.view.state_mut().groups.get_mut(&group) {
                log.fault.get_or_insert(fault.clone());
            }
            self.housekeeping.faults.push((group, fault.clone()));
            self.admission.mark(group, fault);
        }
        let path = self.dir.join(cold_file_name(moved.number));
        let file = self.handles.adopt(path, moved.open.file);
        let segment = Segment {
            cold: true,
            is_indexed: false,
            has_index_file: false,
            start: HEADERS_LEN,
            end: moved.end,
            size: moved.size,
            live_bytes: 0,
            open: Some(OpenFile { file, salt: moved.open.salt }),
        };
        self.stats.rewritten_bytes += moved.size;
        let install = Op::Install(Install {
            cold: moved.number,
            end: moved.end,
            sources: moved.sources,
            groups: moved.contents,
        });
        if mutants::is(Mutant::MoveNotLogged) {
            let mut state = self.view.state_mut();
            state.segments.insert(moved.number, segment);
            state.apply(install);
            self.housekeeping.note_change();
            return;
        }
        self.housekeeping.pending_install = Some((moved.number, segment));
        self.stage_op(install);
    }
}
