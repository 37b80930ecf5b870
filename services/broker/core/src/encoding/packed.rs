//! Packed batches: the broker's own records, compressed for a topic with a `compression.type`.
//!
//! ```text
//! compressed(record | record | …)
//! record = offset delta and lengths (postcard) | envelope | body
//! ```
//!
//! The offset deltas ascend. They have gaps once compaction has removed records.

use bytes::Bytes;
use kafka::compression::Compression;
use messaging::frame::{self, Record, RecordSize};
use messaging::partition::BatchInfo;

/// A record in the decompressed bytes of a packed batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PackedRecord {
    pub(crate) offset_delta: u32,
    /// The position of its envelope.
    pub(crate) at: usize,
    pub(crate) size: RecordSize,
}

impl PackedRecord {
    /// Decodes the record without copying its body.
    pub(crate) fn decode(self, plain: &Bytes) -> Option<Record> {
        frame::record(plain, self.at, self.size)
    }
}

/// Collects the records of a packed batch.
#[derive(Debug, Default)]
pub(crate) struct PackedWriter {
    plain: Vec<u8>,
}

impl PackedWriter {
    /// Appends an encoded record, which has `size`.
    pub(crate) fn push(&mut self, offset_delta: u32, size: RecordSize, record: &[u8]) {
        self.plain = postcard::to_extend(&(offset_delta, size), std::mem::take(&mut self.plain))
            .expect("encoding numbers into a Vec cannot fail");
        self.plain.extend_from_slice(record);
    }

    /// Returns a batch that covers `count` offsets.
    pub(crate) fn finish(self, count: u32, compression: Compression) -> (BatchInfo, Vec<u8>) {
        let info = BatchInfo::packed(compression.codec.number(), count, self.plain.len() as u32);
        (info, compression.compress(&self.plain))
    }
}

/// Iterates over the records in the decompressed bytes of a packed batch.
pub(crate) fn records(plain: &[u8]) -> impl Iterator<Item = PackedRecord> + '_ {
    let mut rest = plain;
    std::iter::from_fn(move || {
        let ((offset_delta, size), record) =
            postcard::take_from_bytes::<(u32, RecordSize)>(rest).ok()?;
        rest = record.get(size.total() as usize..)?;
        Some(PackedRecord { offset_delta, at: plain.len() - record.len(), size })
    })
}
