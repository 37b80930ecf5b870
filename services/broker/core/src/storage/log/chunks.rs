//! Reads the log entries of a range of offsets, and decodes them into [`Chunk`]s.
//!
//! The reader looks up each span when it reaches it. If the entries of a span have left the log since,
//! it looks up its next offset again, so it follows relocation and compaction.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use consensus::Index;
use messaging::ids::Offset;
use messaging::partition::{Chunk, ChunkScanner, Span, Visible};
use raft_node::{Entry, Group};

use super::LogCursor;
use crate::error::LogError;
use crate::storage::batch_cache::{BatchKey, ReplicaKey};
use crate::storage::state_machine::PartitionMachine;

/// Maximum size of one read from the log, unless the caller requests more.
const READ_BYTES: u64 = 1 << 20;
/// Estimated overhead of an entry beyond its records, used only to size reads.
const ENTRY_BYTES: u64 = 128;
/// Maximum number of spans that one read from the log covers.
const READ_SPANS: usize = 64;
/// Maximum number of entries between two spans that one read covers.
const MAX_ENTRIES_BETWEEN: u64 = 16;

/// One log entry with those of its chunks that overlap the requested offsets. There is at least one.
#[derive(Debug)]
pub(crate) struct EntryChunks {
    pub(crate) index: Index,
    pub(crate) payload: Bytes,
    pub(crate) chunks: Vec<Chunk>,
    /// The offsets of its span that readers of single messages see.
    pub(crate) visible: Visible,
    replica: ReplicaKey,
}

impl EntryChunks {
    /// Returns the key under which the records of one of its batches are cached.
    pub(crate) const fn cache_key(&self, chunk: &Chunk) -> BatchKey {
        BatchKey { replica: self.replica, index: self.index, at: chunk.at }
    }
}

/// The span that is being read.
struct OpenSpan {
    span: Span,
    scanner: ChunkScanner,
    visible: Visible,
    replica: ReplicaKey,
    /// The next entry to decode.
    index: Index,
    /// The estimated size in the log of the following spans that the same read should cover.
    following_bytes: u64,
}

/// A reader of the chunks in a range of offsets. Chunks that were removed in the meantime are omitted.
pub(crate) struct ChunkReader<'a> {
    group: &'a Group<PartitionMachine>,
    /// The offsets that no returned chunk has covered.
    offsets: Range<u64>,
    /// The number of bytes that the caller expects to need.
    wanted_bytes: u64,
    /// The position within the first span at which an earlier reader has stopped.
    resume_at: Option<LogCursor>,
    open: Option<OpenSpan>,
    /// The first entry of the last span whose entries were missing.
    missing: Option<Index>,
    /// All commands in `buffered_range`.
    buffered: VecDeque<Entry>,
    buffered_range: Range<Index>,
}

impl<'a> ChunkReader<'a> {
    pub(crate) fn new(group: &'a Group<PartitionMachine>, offsets: Range<u64>) -> Self {
        Self {
            group,
            offsets,
            wanted_bytes: 0,
            resume_at: None,
            open: None,
            missing: None,
            buffered: VecDeque::new(),
            buffered_range: Index::ZERO..Index::ZERO,
        }
    }

    /// Lets one read from the log cover several spans of up to `bytes` in total.
    pub(crate) fn reading_ahead(self, bytes: u64) -> Self {
        Self { wanted_bytes: bytes, ..self }
    }

    /// Starts at `cursor`, without rescanning the earlier entries of its span.
    pub(crate) fn resuming(self, cursor: LogCursor) -> Self {
        Self { resume_at: Some(cursor), ..self }
    }

    /// Returns the position after the last entry, from which a later reader can resume.
    pub(crate) fn cursor(&self) -> LogCursor {
        let offset = self.offsets.start;
        match &self.open {
            Some(open) if open.scanner.next_offset().0 == offset => {
                LogCursor { offset, index: open.index, at_ms: open.scanner.at_ms() }
            }
            _ => LogCursor { offset, ..LogCursor::default() },
        }
    }

    /// Returns true if the last entry was the last one of its span and of the spans that were read with it.
    pub(crate) fn is_between_reads(&self) -> bool {
        let is_finished = |open: &OpenSpan| open.index > open.span.last_index;
        self.open.as_ref().is_some_and(|open| is_finished(open) && open.following_bytes == 0)
    }

    /// Returns the next entry that has chunks in the range, or `None` at its end.
    pub(crate) async fn next(&mut self) -> Result<Option<EntryChunks>, LogError> {
        while !self.offsets.is_empty() {
            let Some(open) = &self.open else {
                self.open_next_span().await?;
                continue;
            };
            if open.index > open.span.last_index {
                self.offsets.start = self.offsets.start.max(open.span.end());
                self.open = None;
            } else if !self.buffered_range.contains(&open.index) {
                self.fill().await?;
            } else if let Some(entry) = self.decode_buffered()? {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }

    /// Opens the span at the next offset, or else ends the range.
    async fn open_next_span(&mut self) -> Result<(), LogError> {
        let offsets = self.offsets.clone();
        let wanted_bytes = self.wanted_bytes;
        let look_up =
            move |machine: &mut PartitionMachine| open_span(machine, offsets, wanted_bytes);
        let Some(mut open) = self.group.local(look_up).await? else {
            self.offsets.start = self.offsets.end;
            return Ok(());
        };
        let span = open.span;
        // The span has not moved, so the log has lost its entries.
        if self.missing == Some(span.first_index) {
            return Err(LogError::Unreadable { source: None });
        }
        if let Some(cursor) = self.resume_at.take()
            && cursor.offset > span.first.0
            && cursor.index > span.first_index
            && cursor.index <= span.last_index
        {
            open.scanner.resume(Offset(cursor.offset), cursor.at_ms);
            open.index = cursor.index;
        }
        self.open = Some(open);
        Ok(())
    }

    /// Reads from the next entry of the open span on. Closes the span if the log lacks that entry.
    async fn fill(&mut self) -> Result<(), LogError> {
        let Some(OpenSpan { span, index, following_bytes, .. }) = self.open else { return Ok(()) };
        let bytes = (log_bytes(&span) + following_bytes).min(self.wanted_bytes.max(READ_BYTES));
        let read = self.group.read(index, bytes as usize).await?;
        // Offsets cannot be counted across a gap.
        let end = read.gap.unwrap_or(read.next);
        self.buffered = read.entries.into_iter().take_while(|entry| entry.index < end).collect();
        self.buffered_range = index..end;
        if end == index {
            self.missing = Some(span.first_index);
            self.open = None;
        }
        Ok(())
    }

    /// Decodes the next buffered entry of the open span. Returns `None` if it has no chunk in the range.
    fn decode_buffered(&mut self) -> Result<Option<EntryChunks>, LogError> {
        let Some(open) = &mut self.open else { return Ok(None) };
        while self.buffered.front().is_some_and(|entry| entry.index < open.index) {
            self.buffered.pop_front();
        }
        let last_index = open.span.last_index;
        let Some(entry) = self.buffered.pop_front_if(|entry| entry.index <= last_index) else {
            open.index = self.buffered_range.end.min(last_index.next());
            self.buffered_range.start = open.index;
            return Ok(None);
        };
        open.index = entry.index.next();
        self.buffered_range.start = open.index;
        let mut chunks = Vec::new();
        let scanned = open.scanner.scan(&entry.payload, &mut chunks);
        scanned.map_err(|_| LogError::Unreadable { source: None })?;
        let Range { start, end } = self.offsets;
        if let Some(last) = chunks.last() {
            self.offsets.start = last.end().clamp(start, end);
        }
        chunks.retain(|chunk| chunk.end() > start && chunk.first.0 < end);
        if chunks.is_empty() {
            return Ok(None);
        }
        let Entry { index, payload, .. } = entry;
        let payload = chassis::payload::share(payload);
        let visible = open.visible.clone();
        Ok(Some(EntryChunks { index, payload, chunks, visible, replica: open.replica }))
    }
}

/// Estimates the size of a span's entries.
fn log_bytes(span: &Span) -> u64 {
    span.bytes + (span.last_index.0 - span.first_index.0 + 1) * ENTRY_BYTES
}

fn open_span(
    machine: &PartitionMachine,
    offsets: Range<u64>,
    wanted_bytes: u64,
) -> Option<OpenSpan> {
    let partition = &machine.state;
    let span =
        partition.spans().at(Offset(offsets.start)).filter(|span| span.first.0 < offsets.end)?;
    let mut following_bytes = 0;
    let mut stored_bytes = span.bytes;
    let mut previous = span;
    for _ in 1..READ_SPANS {
        if stored_bytes >= wanted_bytes {
            break;
        }
        let Some(next) = partition.spans().at(Offset(previous.end())) else { break };
        let distance = next.first_index.0.wrapping_sub(previous.last_index.0);
        stored_bytes += next.bytes;
        if next.first.0 >= offsets.end
            || distance > MAX_ENTRIES_BETWEEN
            || stored_bytes > wanted_bytes
        {
            break;
        }
        following_bytes += log_bytes(&next);
        previous = next;
    }
    Some(OpenSpan {
        span,
        scanner: partition.scanner(&span),
        visible: partition.visible_in(&span),
        replica: machine.cache_key,
        index: span.first_index,
        following_bytes,
    })
}
