//! Decodes the log entries of a span into chunks: single records and stored batches, with their offsets.

use bytes::Bytes;

use super::transactions::decode_open;
use super::{AppendBatch, BatchInfo, Partition, PartitionCommand, Rewrite, Span};
use crate::frame::{self, DecodeError, Decoded, RecordSize};
use crate::ids::{Millis, Offset};
use crate::sparse::{Details, MovedMessage, Relocate, Relocated};

/// A record or a stored batch within a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Chunk {
    /// The offset of the record, or the base offset of the batch.
    pub first: Offset,
    /// The publish time.
    pub at_ms: Millis,
    /// The position of its first byte in the entry.
    pub at: usize,
    /// Its kind and size.
    pub content: Content,
}

/// The kind and size of a [`Chunk`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Content {
    /// One record, which [`frame::record`] decodes.
    Record(RecordSize),
    /// A stored batch.
    Batch {
        /// The facts about it.
        info: BatchInfo,
        /// Its size in the log.
        len: u32,
    },
}

impl Chunk {
    /// Returns the number of offsets that it covers.
    #[must_use]
    pub const fn count(&self) -> u64 {
        match self.content {
            Content::Record(_) => 1,
            Content::Batch { info, .. } => info.count as u64,
        }
    }

    /// Returns the offset after its last one.
    #[must_use]
    pub const fn end(&self) -> u64 {
        self.first.0 + self.count()
    }

    /// Returns its size in the log, which counts toward retention.
    #[must_use]
    pub const fn stored_bytes(&self) -> u64 {
        match self.content {
            Content::Record(size) => size.total(),
            Content::Batch { len, .. } => len as u64,
        }
    }

    /// Returns its bytes without copying them, or `None` if the entry is too short.
    #[must_use]
    pub fn bytes(&self, payload: &Bytes) -> Option<Bytes> {
        let end = self.at.checked_add(usize::try_from(self.stored_bytes()).ok()?)?;
        (end <= payload.len()).then(|| payload.slice(self.at..end))
    }
}

/// Assigns offsets and publish times to the contents of the consecutive log entries of one span.
#[derive(Clone, Debug)]
pub struct ChunkScanner {
    next: u64,
    at_ms: Millis,
    /// The span, if it was converted from a keyed index. Its entry can have further records.
    converted: Option<ConvertedSpan>,
}

#[derive(Clone, Copy, Debug)]
struct ConvertedSpan {
    /// The byte position of the first record.
    at: usize,
    /// The offset after the last record.
    end: u64,
}

impl Partition {
    /// Returns a scanner at the first entry of one of the partition's spans.
    #[must_use]
    pub fn scanner(&self, span: &Span) -> ChunkScanner {
        ChunkScanner::new(span)
    }
}

impl ChunkScanner {
    pub(crate) const fn new(span: &Span) -> Self {
        let converted = match span.converted_at() {
            Some(at) => Some(ConvertedSpan { at, end: span.end() }),
            None => None,
        };
        Self { next: span.first.0, at_ms: span.first_ms, converted }
    }

    /// Continues at a later entry of the span, before which an earlier scanner had this state.
    pub const fn resume(&mut self, next: Offset, at_ms: Millis) {
        self.next = next.0;
        self.at_ms = at_ms;
    }

    /// Returns the offset after the last chunk.
    #[must_use]
    pub const fn next_offset(&self) -> Offset {
        Offset(self.next)
    }

    /// Returns the partition's time at the last entry.
    #[must_use]
    pub const fn at_ms(&self) -> Millis {
        self.at_ms
    }

    /// Appends the chunks of the span's next entry to `chunks`. An entry such as an ack has none.
    ///
    /// # Errors
    ///
    /// Fails if a span cannot contain such an entry.
    pub fn scan(&mut self, payload: &[u8], chunks: &mut Vec<Chunk>) -> Result<(), DecodeError> {
        let Decoded { stamp, command, records } = match frame::decode::<PartitionCommand>(payload) {
            Ok(decoded) => decoded,
            Err(error) => return self.scan_tagged(payload, chunks).ok_or(error),
        };
        // The state machine advances its time in the same way, for every command.
        self.at_ms = self.at_ms.max(stamp);
        let Some((sizes, _)) = command.into_publish() else { return Ok(()) };
        let mut at = records;
        chunks.reserve(sizes.len());
        for size in sizes {
            if self.converted.is_none_or(|span| at >= span.at && self.next < span.end) {
                chunks.push(self.next_chunk(at, Content::Record(size)));
            }
            at += size.total() as usize;
        }
        Ok(())
    }

    /// Returns `None` for an unknown entry.
    fn scan_tagged(&mut self, payload: &[u8], chunks: &mut Vec<Chunk>) -> Option<()> {
        if let Some(Decoded { stamp, command, records }) = AppendBatch::decode(payload) {
            self.at_ms = self.at_ms.max(stamp);
            let len = u32::try_from(payload.len() - records).ok()?;
            chunks.push(self.next_chunk(records, Content::Batch { info: command.info, len }));
            return Some(());
        }
        if let Some(Decoded { command, records, .. }) = Rewrite::decode(payload) {
            for chunk in command.chunks(Offset(self.next), records) {
                self.next = chunk.end();
                self.at_ms = chunk.at_ms;
                chunks.push(chunk);
            }
            return Some(());
        }
        if let Some(Decoded { command, records, .. }) = Relocate::decode(payload) {
            return self.scan_relocated(&command.messages, records, chunks);
        }
        // The opening of a transaction lies within a span, but holds no message.
        decode_open(payload).map(drop)
    }

    /// Scans a relocation whose records start at byte `at`.
    fn scan_relocated(
        &mut self,
        messages: &Relocated,
        mut at: usize,
        chunks: &mut Vec<Chunk>,
    ) -> Option<()> {
        let span = match messages {
            Relocated::Span(span) => span,
            Relocated::Single { messages, .. } => return self.scan_converted(messages, at, chunks),
        };
        for record in &span.records {
            self.at_ms = span.first_ms.saturating_add(record.after_ms);
            chunks.push(self.next_chunk(at, Content::Record(record.size)));
            at += record.size.total() as usize;
        }
        Some(())
    }

    /// Scans the messages that were relocated while the partition was keyed. Only the distances
    /// between their ids count, because a salvage may have renumbered them.
    fn scan_converted(
        &mut self,
        messages: &[MovedMessage],
        mut at: usize,
        chunks: &mut Vec<Chunk>,
    ) -> Option<()> {
        let span = self.converted?;
        let first = self.next;
        let mut first_id = None;
        for message in messages {
            let Details::Keyed { at_ms, .. } = message.details else { return None };
            if at >= span.at {
                let offset = first + (message.id - *first_id.get_or_insert(message.id));
                if offset >= span.end {
                    break;
                }
                self.next = offset;
                self.at_ms = self.at_ms.max(at_ms);
                chunks.push(self.next_chunk(at, Content::Record(message.size)));
            }
            at += message.size.total() as usize;
        }
        Some(())
    }

    fn next_chunk(&mut self, at: usize, content: Content) -> Chunk {
        let chunk = Chunk { first: Offset(self.next), at_ms: self.at_ms, at, content };
        self.next = chunk.end();
        chunk
    }
}
