//! The operations on records that the cleaner needs. This crate does not know their encodings.

use bytes::Bytes;

use crate::partition::{BatchInfo, Content};

/// The decoded records of one [`Chunk`](crate::partition::Chunk). A method returns `None` if they are
/// malformed.
pub trait ChunkRecords: Sized {
    /// Decodes the bytes of a chunk, and decompresses them.
    fn decode(content: Content, bytes: &Bytes) -> Option<Self>;

    /// Returns the part that the chunk has in a transaction.
    fn role(&self) -> TransactionRole;

    /// Passes each record to `visit`, by ascending offset.
    fn for_each(&self, visit: &mut dyn FnMut(RecordKey<'_>)) -> Option<()>;

    /// Encodes a batch that covers the same offsets, and has only the records with these offset deltas.
    /// They ascend, and there is at least one.
    fn retain(&self, offset_deltas: &[u32]) -> Option<(BatchInfo, Bytes)>;
}

/// The facts about a record that decide whether it survives.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct RecordKey<'a> {
    /// The distance of its offset from that of its chunk.
    pub offset_delta: u32,
    /// Its key.
    pub key: Option<&'a [u8]>,
    /// True if it deletes its key.
    pub is_tombstone: bool,
}

impl<'a> RecordKey<'a> {
    /// Describes a record.
    #[must_use]
    pub const fn new(offset_delta: u32, key: Option<&'a [u8]>, is_tombstone: bool) -> Self {
        Self { offset_delta, key, is_tombstone }
    }
}

/// The part that a chunk has in a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TransactionRole {
    /// The chunk does not belong to a transaction.
    None,
    /// The chunk has records of a transaction of the producer with this ID.
    Records(i64),
    /// The chunk ends a transaction of the producer with this ID.
    Marker(i64),
}
