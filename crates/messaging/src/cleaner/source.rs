//! The chunks of one span in memory, from which a rewrite is encoded.

use std::ops::Range;

use bytes::Bytes;
use consensus::Index;

use crate::ids::{Millis, Offset};
use crate::offset_index::absent::AbsentOffsets;
use crate::offset_index::replace::Sources;
use crate::partition::{
    Chunk, ChunkHeader, ChunkScanner, CleanerCommand, Content, Partition, Rewrite, Span, Visible,
};
use crate::sparse::Relocate;

/// A chunk with its bytes.
#[derive(Clone, Debug)]
pub(super) struct LoadedChunk {
    pub(super) chunk: Chunk,
    pub(super) bytes: Bytes,
}

/// A span that is read from the log, and then loses the records that do not survive.
#[derive(Debug)]
pub(crate) struct SourceSpan {
    pub(super) span: Span,
    pub(super) visible: Visible,
    pub(super) chunks: Vec<LoadedChunk>,
    /// The offsets of the removed records.
    pub(super) removed: Vec<Range<u64>>,
    /// The number of removed records that readers could see.
    pub(super) removed_messages: u64,
    scanner: ChunkScanner,
    /// Known once the first entry is added.
    origin: Option<Index>,
    is_malformed: bool,
}

impl SourceSpan {
    pub(crate) fn new(partition: &Partition, span: Span) -> Self {
        Self {
            span,
            visible: partition.visible_in(&span),
            chunks: Vec::new(),
            removed: Vec::new(),
            removed_messages: 0,
            scanner: partition.scanner(&span),
            origin: None,
            is_malformed: false,
        }
    }

    /// Adds the next command among the span's entries. It drops the chunks that were purged, and the
    /// records that were compacted before the conversion of a keyed partition.
    pub(crate) fn add_entry(&mut self, index: Index, payload: &Bytes) {
        self.origin.get_or_insert_with(|| origin(index, payload));
        let mut chunks = Vec::new();
        self.is_malformed |= self.scanner.scan(payload, &mut chunks).is_err();
        for chunk in chunks {
            let is_gone = match chunk.content {
                Content::Record(_) => self.visible.is_absent(chunk.first.0),
                Content::Batch { .. } => chunk.end() <= self.visible.start,
            };
            match chunk.bytes(payload) {
                Some(_) if is_gone => self.remove(chunk.first.0..chunk.end()),
                Some(bytes) => self.chunks.push(LoadedChunk { chunk, bytes }),
                None => self.is_malformed = true,
            }
        }
    }

    /// Returns true if all entries that hold the span's chunks were added.
    pub(crate) fn is_complete(&self) -> bool {
        !self.is_malformed && self.scanner.next_offset().0 == self.span.end()
    }

    /// Returns the number of offsets that the chunks cover.
    pub(crate) fn covered_offsets(&self) -> u64 {
        self.chunks.iter().map(|loaded| loaded.chunk.count()).sum()
    }

    /// Returns the size of the chunks.
    pub(super) fn bytes(&self) -> u64 {
        self.chunks.iter().map(|loaded| loaded.bytes.len() as u64).sum()
    }

    /// Records that the records at `offsets` are no longer among the chunks.
    pub(super) fn remove(&mut self, offsets: Range<u64>) {
        match self.removed.last_mut() {
            Some(last) if last.end == offsets.start => last.end = offsets.end,
            _ => self.removed.push(offsets),
        }
    }

    /// Encodes the entry that replaces consecutive spans. Returns `None` if there are none.
    pub(crate) fn rewrite(
        sources: &[Self],
        settings_version: Option<u64>,
        stamp: Millis,
    ) -> Option<Bytes> {
        let first = sources.first()?;
        let mut headers = Vec::new();
        let mut body = Vec::with_capacity(sources.iter().map(Self::bytes).sum::<u64>() as usize);
        let mut previous = None;
        for LoadedChunk { chunk, bytes } in sources.iter().flat_map(|source| &source.chunks) {
            headers.push(ChunkHeader::new(chunk, previous));
            body.extend_from_slice(bytes);
            previous = Some(chunk);
        }
        let first_chunk = sources.iter().find_map(|source| source.chunks.first());
        let rewrite = Rewrite {
            settings_version,
            sources: Sources {
                offsets: first.span.first.0.max(first.visible.start)..sources.last()?.span.end(),
                count: sources.len(),
                first_index: first.span.first_index,
                newest_index: sources.iter().map(|source| source.span.last_index).max()?,
            },
            origin: first.origin?,
            first: first_chunk.map_or(Offset(0), |loaded| loaded.chunk.first),
            first_ms: first_chunk.map_or(0, |loaded| loaded.chunk.at_ms),
            chunks: headers,
            absent: absent_offsets(sources),
        };
        Some(CleanerCommand::Rewrite(rewrite).payload(stamp, &body))
    }
}

/// Returns the offsets in and between `sources` that have no message after their rewrite.
fn absent_offsets(sources: &[SourceSpan]) -> AbsentOffsets {
    let mut runs = Vec::new();
    let mut previous_end = None;
    for source in sources {
        if let Some(end) = previous_end.filter(|end| *end < source.span.first.0) {
            runs.push(end..source.span.first.0);
        }
        runs.extend_from_slice(source.visible.absent_runs());
        runs.extend_from_slice(&source.removed);
        previous_end = Some(source.span.end());
    }
    runs.sort_by_key(|run| run.start);
    let mut absent = AbsentOffsets::default();
    absent.insert(&runs);
    absent
}

/// Returns the entry that first held the messages of the entry `index`.
fn origin(index: Index, payload: &[u8]) -> Index {
    if let Some(rewrite) = Rewrite::decode(payload) {
        return rewrite.command.origin;
    }
    Relocate::decode(payload).map_or(index, |relocation| relocation.command.origin)
}

/// Returns the largest timestamp of a Kafka batch in Unix milliseconds, if it has one.
pub(super) fn producer_timestamp(chunk: &Chunk) -> Option<u64> {
    let Content::Batch { info, .. } = chunk.content else { return None };
    info.max_timestamp.try_into().ok()
}
