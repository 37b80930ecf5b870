//! The log entries of the [cleaner](crate::cleaner). The order of the fields and variants in this file is
//! part of the log format.

use bytes::Bytes;
use consensus::Index;
use serde::{Deserialize, Serialize};

use super::{BatchInfo, Chunk, Content, Span};
use crate::entry_tag::EntryTag;
use crate::frame::{Decoded, RecordSize};
use crate::ids::{Millis, Offset};
use crate::offset_index::absent::AbsentOffsets;
use crate::offset_index::progress::Checkpoint;
use crate::offset_index::replace::Sources;

const TAG: EntryTag = EntryTag { tag: 119, version: CleanerCommand::VERSION };

/// A command of the cleaner. The reply is `Done`, or `NotUnderstood` if the command is outdated.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum CleanerCommand {
    /// Replaces the keyed index with spans.
    Convert,
    Rewrite(Rewrite),
    /// Records the end of a pass.
    Checkpoint(Checkpoint),
}

/// Replaces consecutive spans with one span, whose chunks follow the command. Without chunks, it removes
/// the spans.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Rewrite {
    /// The version of the settings under which the cleaner has removed records. A relocation has none.
    pub(crate) settings_version: Option<u64>,
    pub(crate) sources: Sources,
    /// The entry in which the first source was originally stored. A salvage orders by it.
    pub(crate) origin: Index,
    /// The offset of the first chunk.
    pub(crate) first: Offset,
    /// The publish time of the first chunk.
    pub(crate) first_ms: Millis,
    pub(crate) chunks: Vec<ChunkHeader>,
    /// All offsets of the sources that have no message afterwards.
    pub(crate) absent: AbsentOffsets,
}

/// One chunk of a [`Rewrite`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ChunkHeader {
    /// The number of offsets between the previous chunk and this one.
    gap: u64,
    /// Its publish time, relative to that of the previous chunk.
    after_ms: u64,
    content: StoredContent,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum StoredContent {
    Record(RecordSize),
    Batch { info: BatchInfo, len: u32 },
}

impl CleanerCommand {
    /// The entry version that introduced these commands.
    pub(crate) const VERSION: u8 = 11;

    /// Encodes the log entry.
    pub(crate) fn payload(&self, stamp: Millis, chunks: &[u8]) -> Bytes {
        TAG.encode(stamp, self, chunks)
    }

    /// Returns `None` for any other entry.
    pub(crate) fn decode(payload: &[u8]) -> Option<Decoded<Self>> {
        TAG.decode(payload)
    }
}

impl ChunkHeader {
    /// Describes `chunk`, which follows `previous` unless it is the first one.
    pub(crate) fn new(chunk: &Chunk, previous: Option<&Chunk>) -> Self {
        Self {
            gap: previous.map_or(0, |previous| chunk.first.0 - previous.end()),
            after_ms: previous.map_or(0, |previous| chunk.at_ms.saturating_sub(previous.at_ms)),
            content: match chunk.content {
                Content::Record(size) => StoredContent::Record(size),
                Content::Batch { info, len } => StoredContent::Batch { info, len },
            },
        }
    }
}

impl Rewrite {
    /// Returns `None` for any other entry.
    pub(crate) fn decode(payload: &[u8]) -> Option<Decoded<Self>> {
        let Decoded { stamp, command, records } = CleanerCommand::decode(payload)?;
        let CleanerCommand::Rewrite(command) = command else { return None };
        Some(Decoded { stamp, command, records })
    }

    /// Iterates over the chunks, the first of which has the offset `first` and starts at byte `at`.
    pub(super) fn chunks(&self, first: Offset, mut at: usize) -> impl Iterator<Item = Chunk> + '_ {
        let mut next = first.0;
        let mut at_ms = self.first_ms;
        self.chunks.iter().map(move |header| {
            at_ms += header.after_ms;
            let content = match header.content {
                StoredContent::Record(size) => Content::Record(size),
                StoredContent::Batch { info, len } => Content::Batch { info, len },
            };
            let chunk = Chunk { first: Offset(next + header.gap), at_ms, at, content };
            next = chunk.end();
            at += chunk.stored_bytes() as usize;
            chunk
        })
    }

    /// Returns the new span if this is the entry `index`, or `None` if there are no chunks.
    pub(super) fn span(&self, index: Index) -> Option<Span> {
        let last = self.chunks(self.first, 0).last()?;
        Some(Span {
            first: self.first,
            count: last.end() - self.first.0,
            bytes: last.at as u64 + last.stored_bytes(),
            entries: 1,
            first_index: index,
            last_index: index,
            first_ms: self.first_ms,
            last_ms: last.at_ms,
        })
    }
}
