//! Reads entries from a segment by scanning record headers from the nearest indexed offset.
//!
//! **Invariant:** an entry is returned only if its header and payload checksums match and it has
//! the requested group and index.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use consensus::{Entry, EntryKind, GroupId, Index, Term};

use super::format::{Kind, RECORD_HEADER, RecordHeader};
use super::index::ranges::Span;
use super::index::runs::Point;
use super::index::state::OpenFile;
use super::read_ahead::{ReadAhead, SINGLE_ENTRY_BYTES};
use crate::mutants::{self, Mutant};

/// Bounds on the size of one read system call, which otherwise follows the caller's byte limit.
const READ_MIN: usize = 8 * 1024;
const READ_MAX: usize = 256 * 1024;

#[derive(Debug)]
pub(crate) enum SegmentReadError {
    Io(io::Error),
    /// The record at this offset is corrupt.
    Corrupt(u64),
}

/// Entries collected for one caller.
#[derive(Debug)]
pub(crate) struct EntryBuffer {
    pub(crate) entries: Vec<Entry>,
    bytes: usize,
    max_bytes: usize,
    /// True if the payloads of commands need not be read.
    is_outline: bool,
}

impl EntryBuffer {
    pub(crate) fn new(max_bytes: usize) -> Self {
        Self { entries: Vec::new(), bytes: 0, max_bytes, is_outline: false }
    }

    /// Creates a buffer that takes commands without their payloads.
    pub(crate) fn outline(max_bytes: usize) -> Self {
        Self { is_outline: true, ..Self::new(max_bytes) }
    }

    /// Returns true if a payload of `len` bytes fits. The first entry always does.
    pub(crate) fn has_capacity(&self, len: usize) -> bool {
        self.entries.is_empty() || self.bytes.saturating_add(len) <= self.max_bytes
    }

    /// Returns the size of the next read after a record header that announces `len` bytes.
    fn read_bytes(&self, len: usize) -> usize {
        // A record that crosses the end of a read is read again, so large ones are read singly.
        let large = if self.is_outline { READ_MIN / 2 } else { READ_MAX / 4 };
        if len > large {
            return SINGLE_ENTRY_BYTES as usize;
        }
        self.max_bytes.saturating_sub(self.bytes).clamp(READ_MIN, READ_MAX)
    }

    pub(crate) fn push(&mut self, entry: Entry) {
        self.bytes += entry.payload.len();
        self.entries.push(entry);
    }

    /// Adds an entry whose payload of `len` bytes was not read. It counts against the limit anyway.
    fn push_skipped(&mut self, entry: Entry, len: usize) {
        self.bytes += len;
        self.entries.push(entry);
    }
}

/// A read of one group's entries from one segment.
#[derive(Clone)]
pub(crate) struct ReadPlan {
    pub(crate) group: GroupId,
    /// The segment, by number and by handle.
    pub(crate) segment: u64,
    pub(crate) open: OpenFile,
    /// A record at or before the first wanted entry.
    pub(crate) at: u64,
    /// Later entries of the run, to which the reader skips over those of other groups.
    pub(crate) points: Vec<Point>,
    /// The end of the segment's durable data.
    pub(crate) limit: u64,
    /// The indexes to read, all of which are live.
    pub(crate) wanted: Vec<Span>,
}

/// The position at which a read reached its byte limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ResumePoint {
    /// The offset of the first record that did not fit.
    pub(crate) at: u64,
    pub(crate) index: u64,
}

impl ReadPlan {
    /// Skips the entries before `rest`.
    pub(crate) fn resume(&mut self, rest: ResumePoint) {
        self.at = rest.at;
        self.wanted.retain_mut(|span| {
            span.start = span.start.max(rest.index);
            span.start <= span.end
        });
    }

    /// Reads the entries into `into`. Returns the position to resume from if not all of them fit.
    pub(crate) fn read(
        &self,
        into: &mut EntryBuffer,
    ) -> Result<Option<ResumePoint>, SegmentReadError> {
        let mut window = Window { plan: self, chunk: READ_MIN, start: 0, bytes: Bytes::new() };
        let first = self.wanted.first().map_or(0, |span| span.start);
        let last = self.wanted.last().map_or(0, |span| span.end);
        let mut read_ahead = ReadAhead::new(&self.points, self.at, first, last);
        let mut at = self.at;
        let mut chunk = if into.is_outline { SINGLE_ENTRY_BYTES as usize } else { READ_MIN };
        for wanted_index in self.wanted.iter().flat_map(|span| span.start..=span.end) {
            at = read_ahead.seek(wanted_index, at);
            loop {
                window.chunk = chunk.min(read_ahead.for_header(at));
                let header = window.header(at)?;
                let payload_at = at + RECORD_HEADER as u64;
                let record_at = at;
                chunk = into.read_bytes(header.len as usize);
                at += header.size();
                if header.kind != Kind::Entry
                    || header.group != self.group.0
                    || header.index < wanted_index
                {
                    continue;
                }
                if header.index > wanted_index {
                    return Err(SegmentReadError::Corrupt(record_at));
                }
                if !into.has_capacity(header.len as usize) {
                    return Ok(Some(ResumePoint { at: record_at, index: wanted_index }));
                }
                let term = Term(header.term);
                let index = Index(wanted_index);
                let kind = header.entry_kind;
                if into.is_outline && kind == EntryKind::Command {
                    let entry = Entry { term, index, kind, payload: Bytes::new() };
                    into.push_skipped(entry, header.len as usize);
                    break;
                }
                window.chunk = chunk.min(read_ahead.remaining(payload_at));
                let payload = window.get(payload_at, header.len as usize)?;
                let intact = checksum::crc32c(&payload) == header.payload_crc;
                let skips_check = mutants::is(Mutant::PayloadUnchecked);
                if !intact && !skips_check {
                    return Err(SegmentReadError::Corrupt(record_at));
                }
                into.push(Entry { term, index, kind, payload });
                break;
            }
        }
        Ok(None)
    }
}

/// A buffered part of the file. Payloads are slices of it, not copies.
struct Window<'a> {
    plan: &'a ReadPlan,
    chunk: usize,
    start: u64,
    bytes: Bytes,
}

impl Window<'_> {
    fn header(&mut self, at: u64) -> Result<RecordHeader, SegmentReadError> {
        let range = self.load(at, RECORD_HEADER)?;
        RecordHeader::decode(&self.bytes[range], self.plan.open.salt)
            .ok_or(SegmentReadError::Corrupt(at))
    }

    fn get(&mut self, at: u64, len: usize) -> Result<Bytes, SegmentReadError> {
        self.load(at, len).map(|range| self.bytes.slice(range))
    }

    /// Returns the position of `len` bytes of the file within the window, after reading them if needed.
    fn load(&mut self, at: u64, len: usize) -> Result<Range<usize>, SegmentReadError> {
        let end = at + len as u64;
        if end > self.plan.limit {
            return Err(SegmentReadError::Corrupt(at));
        }
        if at < self.start || end > self.start + self.bytes.len() as u64 {
            let left = usize::try_from(self.plan.limit - at).unwrap_or(usize::MAX);
            let wanted = (len + RECORD_HEADER).max(self.chunk).min(left);
            let buffer = self.plan.open.file.read_vec(wanted, at).map_err(SegmentReadError::Io)?;
            if buffer.len() < len {
                return Err(SegmentReadError::Corrupt(at));
            }
            self.bytes = buffer.into();
            self.start = at;
        }
        let from = usize::try_from(at - self.start).expect("inside the window");
        Ok(from..from + len)
    }
}
