//! The second phase of recovery: locates the live entries of older segments and verifies that none
//! is missing.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use consensus::GroupId;

use super::Recoverer;
use super::files::{OpenedSegment, io_error};
use super::scan::{ScannedRecord, scan};
use crate::error::{Fault, OpenError};
use crate::wal::batch::Position;
use crate::wal::cold::{Contents, read_entries, read_footer};
use crate::wal::format::{Kind, SegmentHeader, cold_file_name, file_name, hot_file_name};
use crate::wal::index::ranges::{Ranges, Span};
use crate::wal::index::runs::Run;
use crate::wal::index::state::{OpenFile, State};
use crate::wal::index_file;
use crate::wal::source::FileSource;

/// Rebuilds the sparse indexes of runs and marks groups with missing entries as faulty.
pub(crate) struct Locator<'a> {
    recoverer: &'a mut Recoverer,
    /// Intact entries found, by group and start of their run.
    found: BTreeMap<(GroupId, u64), Ranges>,
    /// The offset of the first corruption in each segment.
    corruption: BTreeMap<u64, u64>,
    /// The runs of the segment that is being located, by group and position in the group's runs.
    runs: Vec<(GroupId, usize)>,
}

impl<'a> Locator<'a> {
    pub(crate) fn new(recoverer: &'a mut Recoverer) -> Self {
        Self { recoverer, found: BTreeMap::new(), corruption: BTreeMap::new(), runs: Vec::new() }
    }

    /// Checks every segment with live entries, except `newest`, which was just replayed.
    pub(crate) fn locate(mut self, newest: u64) -> Result<(), OpenError> {
        self.recoverer.state.recount();
        for dead in self.recoverer.state.dead_segments(newest) {
            self.recoverer.state.segments.remove(&dead);
        }
        let numbers: Vec<u64> = self.recoverer.state.segments.keys().copied().collect();
        let mut runs_by_segment: BTreeMap<u64, Vec<(GroupId, usize)>> = BTreeMap::new();
        for (group, log) in &self.recoverer.state.groups {
            for (position, run) in log.runs.iter().enumerate() {
                runs_by_segment.entry(run.segment).or_default().push((*group, position));
            }
        }
        let oldest_hot = self.oldest_possibly_hot();
        for number in numbers.into_iter().filter(|number| *number != newest) {
            self.runs = runs_by_segment.remove(&number).unwrap_or_default();
            self.locate_segment(number)?;
            if number >= oldest_hot {
                self.keep_hot_if_interleaved(number);
            }
        }
        self.mark_faulty_groups(newest);
        Ok(())
    }

    /// Returns the oldest segment whose index file may be a preliminary one.
    fn oldest_possibly_hot(&self) -> u64 {
        let segments = self.recoverer.state.segments.iter().rev();
        let mut in_arrival_order = segments.filter(|(_, segment)| !segment.cold);
        let oldest = in_arrival_order.nth(2 * self.recoverer.config.hot_segments);
        oldest.map_or(0, |(number, _)| *number)
    }

    /// Keeps a segment hot in spite of its index file, if a rewrite still has to sort its entries.
    fn keep_hot_if_interleaved(&mut self, number: u64) {
        let State { groups, segments, .. } = &mut self.recoverer.state;
        let segment = segments.get_mut(&number).expect("the segment exists");
        let runs = self.runs.iter().map(|(group, position)| &groups[group].runs[*position]);
        segment.is_indexed = segment.is_indexed && index_file::is_local(segment, runs);
    }

    fn locate_segment(&mut self, number: u64) -> Result<(), OpenError> {
        let segment = &self.recoverer.state.segments[&number];
        let cold = segment.cold;
        let end = segment.end;
        let name = file_name(number, cold);
        let path = self.recoverer.dir.join(&name);
        let opened = OpenedSegment::new(&*self.recoverer.file_system, &path, number)?;
        let Some(opened) = opened.filter(|opened| opened.header.cold == cold) else {
            self.recoverer.report_corruption(&name, 0);
            self.corruption.insert(number, 0);
            return Ok(());
        };
        if let Some(at) = opened.bad_copy {
            self.recoverer.report_corruption(&name, at);
        }
        let size = opened.file.size().map_err(io_error("read", &path))?;
        let file = self.recoverer.handles.adopt(path.clone(), Arc::clone(&opened.file));
        let segment = self.recoverer.state.segments.get_mut(&number).expect("the segment exists");
        segment.open = Some(OpenFile { file, salt: opened.header.salt });
        segment.size = size;
        segment.start = opened.header.data_start();
        if !cold && size >= end && self.locate_indexed(&opened.header) {
            return Ok(());
        }
        let located =
            if cold { self.locate_cold(opened, end) } else { self.locate_hot(opened, end) };
        located.map_err(io_error("read", &path))
    }

    /// Takes the points of a segment's runs from its index file. Returns false, and changes nothing,
    /// unless that lists them all.
    fn locate_indexed(&mut self, header: &SegmentHeader) -> bool {
        let Recoverer { file_system, dir, state, .. } = &mut *self.recoverer;
        let contents = index_file::read(&**file_system, dir, header.number, header.salt);
        let Some(contents) = contents.map(BTreeMap::from_iter) else { return false };
        let mut located = Vec::new();
        for (group, position) in &self.runs {
            let run = &state.groups[group].runs[*position];
            let is_same = |listed: &&Run| {
                (listed.term, listed.begin) == (run.term, run.begin)
                    && listed.span.intersect(run.span) == Some(run.span)
            };
            let Some(listed) = contents.get(group).and_then(|runs| runs.iter().find(is_same))
            else {
                return false;
            };
            located.push(listed);
        }
        for ((group, position), listed) in self.runs.iter().zip(located) {
            let run = &mut state.groups.get_mut(group).expect("the group exists").runs[*position];
            run.points = listed.clipped(run.span).points;
            // As in a cold segment, each entry is verified when it is read.
            self.found.entry((*group, run.span.start)).or_default().insert(run.span);
        }
        let segment = state.segments.get_mut(&header.number).expect("the segment exists");
        segment.is_indexed = true;
        segment.has_index_file = true;
        true
    }

    fn locate_hot(&mut self, opened: OpenedSegment, end: u64) -> io::Result<()> {
        let header = opened.header;
        let mut source = FileSource::new(opened.file)?;
        let from =
            Position { at: header.data_start(), lsn: header.first_lsn + 2, chain: header.chain };
        let mut visit = |found: ScannedRecord| {
            if found.header.kind == Kind::Entry {
                self.note_entry(header.number, &found);
            }
        };
        let scanned = scan(&mut source, &header, from, Some(end), &mut visit)?;
        for corruption in scanned.corruption {
            self.recoverer.report_corruption(&hot_file_name(header.number), corruption.at);
            self.corruption.entry(header.number).or_insert(corruption.at);
        }
        Ok(())
    }

    fn note_entry(&mut self, segment: u64, found: &ScannedRecord) {
        let group = GroupId(found.header.group);
        let index = found.header.index;
        let Some(log) = self.recoverer.state.groups.get_mut(&group) else { return };
        let at = log.runs.partition_point(|run| run.span.end < index);
        let Some(run) = log.runs.get_mut(at) else { return };
        let is_in_run = run.segment == segment
            && run.term == found.header.term
            && run.span.start <= index
            && run.begin <= found.at;
        if !is_in_run {
            return;
        }
        let intact = self.found.entry((group, run.span.start)).or_default();
        // A reader scans a run in file order, so it cannot use a record that is out of order.
        if intact.last_before(u64::MAX).is_none_or(|last| index > last) {
            intact.insert(Span::new(index, index));
        }
        run.add_point(index, found.at);
    }

    fn locate_cold(&mut self, opened: OpenedSegment, end: u64) -> io::Result<()> {
        let header = opened.header;
        let mut source = FileSource::new(opened.file)?;
        let contents = match read_footer(&mut source, &header)? {
            Some(contents) => contents,
            None => {
                let name = cold_file_name(header.number);
                self.recoverer.report_corruption(&name, end);
                let (contents, corrupt_at) = read_entries(&mut source, &header, end)?;
                if let Some(at) = corrupt_at {
                    self.recoverer.report_corruption(&name, at);
                    self.corruption.insert(header.number, at);
                }
                contents
            }
        };
        self.note_contents(contents);
        Ok(())
    }

    fn note_contents(&mut self, contents: Contents) {
        let contents = BTreeMap::from_iter(contents);
        for (group, position) in &self.runs {
            let log = self.recoverer.state.groups.get_mut(group).expect("the group exists");
            let run = &mut log.runs[*position];
            let same =
                |other: &&Run| other.term == run.term && other.span.intersect(run.span).is_some();
            let Some(listed) = contents.get(group).and_then(|runs| runs.iter().find(same)) else {
                continue;
            };
            let Some(both) = listed.span.intersect(run.span) else { continue };
            run.points = listed.clipped(both).points;
            // Trust the footer here; each entry is verified when it is read.
            self.found.entry((*group, run.span.start)).or_default().insert(both);
        }
    }

    /// Marks every group as faulty that has a live entry without an intact record.
    fn mark_faulty_groups(self, newest: u64) {
        let Self { recoverer, found, corruption, .. } = self;
        let segments = &recoverer.state.segments;
        for (group, log) in &mut recoverer.state.groups {
            if log.fault.is_some() {
                continue;
            }
            let mut covered = 0;
            // The first segment that lacks a live entry.
            let mut missing = None;
            for run in &log.runs {
                let live: u64 = log.live_count(run.span);
                covered += live;
                let intact: u64 = match found.get(&(*group, run.span.start)) {
                    Some(found) => log.live(run.span).map(|span| found.count(span)).sum(),
                    None => 0,
                };
                if missing.is_none() && run.segment != newest && intact < live {
                    missing = Some(run.segment);
                }
            }
            let all = log.live_count(Span::new(1, u64::MAX - 1));
            // Live entries that no run covers were lost from the newest segment.
            if missing.is_none() && covered < all {
                missing = Some(newest);
            }
            log.fault = missing.map(|number| Fault {
                file: file_name(number, segments.get(&number).is_some_and(|segment| segment.cold)),
                offset: corruption.get(&number).copied().unwrap_or(0),
            });
        }
    }
}
