//! Assembles the record batches of one partition in a fetch.
//!
//! A producer's batch is served as it is stored, with its base offset set. All other messages are encoded
//! as batches on each read.

use std::ops::Range;

use bytes::Bytes;
use chassis::clock_file::Skew;
use chassis::payload;
use kafka::batch::BatchWriter;
use kafka::compression::Codec;
use kafka::stored_batch::{PREFIX_BYTES, StoredBatch, compress_written};
use messaging::frame::{self, Record};
use messaging::partition::{BatchFormat, BatchInfo, Chunk, Content};

use super::{FetchBatches, FetchedRecords};
use crate::encoding::kafka::with_record;
use crate::encoding::packed;
use crate::error::LogError;
use crate::storage::log::chunks::EntryChunks;
use crate::storage::log::messages::{Expanded, unreadable};

/// A batch up to this size is copied into a buffer. A larger one is sent from its log entry.
const MAX_COPIED_BYTES: usize = 8 << 10;

/// The batches for a range of offsets, up to a size.
pub(super) struct ResponseWriter {
    read: FetchBatches,
    /// The offsets that the response does not cover yet.
    offsets: Range<u64>,
    skew: Skew,
    /// The first requested offset that the response covers.
    first_offset: Option<u64>,
    records: FetchedRecords,
    /// The bytes that follow the parts in `records`.
    buffer: Vec<u8>,
    /// The size of both.
    finished_bytes: usize,
    /// The single messages that follow the buffer.
    messages: BatchWriter,
}

impl ResponseWriter {
    pub(super) fn new(read: FetchBatches, offsets: Range<u64>, skew: Skew) -> Self {
        Self {
            read,
            offsets,
            skew,
            first_offset: None,
            records: FetchedRecords::default(),
            buffer: Vec::new(),
            finished_bytes: 0,
            messages: BatchWriter::default(),
        }
    }

    /// Returns the size of the response so far.
    pub(super) fn bytes(&self) -> usize {
        self.finished_bytes + self.messages.written_bytes()
    }

    pub(super) const fn first_offset(&self) -> Option<u64> {
        self.first_offset
    }

    /// Returns the offset at which the next read continues.
    pub(super) const fn next_offset(&self) -> u64 {
        self.offsets.start
    }

    /// Adds the chunks of an entry. Returns false if one does not fit.
    pub(super) fn add_entry(&mut self, entry: &EntryChunks) -> Result<bool, LogError> {
        for chunk in &entry.chunks {
            let fits = match chunk.content {
                // A purge has removed all of it.
                _ if chunk.end() <= entry.visible.start => true,
                Content::Record(_) if entry.visible.is_absent(chunk.first.0) => true,
                Content::Record(size) => {
                    let record = frame::record(&entry.payload, chunk.at, size);
                    self.add_message(chunk.first.0, chunk, &record.ok_or_else(|| unreadable(()))?)
                }
                Content::Batch { info, .. } => self.add_batch(entry, chunk, info)?,
                _ => return Err(unreadable(())),
            };
            if !fits {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Moves the consumer past the remaining offsets if it gets no other batch. They have no records,
    /// and a consumer that waits for the end offset would otherwise never reach it.
    pub(super) fn skip_to_end(&mut self) {
        if self.first_offset.is_none() && !self.offsets.is_empty() {
            self.messages.skip_through(self.offsets.end.cast_signed() - 1);
            self.offsets.start = self.offsets.end;
        }
    }

    pub(super) fn finish(mut self) -> Result<FetchedRecords, LogError> {
        self.finish_messages()?;
        self.finish_buffer();
        Ok(self.records)
    }

    /// Returns the size to which the response may grow with its next record or batch.
    fn max_bytes(&self) -> usize {
        let is_first = self.first_offset.is_none();
        if self.read.needs_one && is_first { usize::MAX } else { self.read.max_bytes }
    }

    fn advance(&mut self, covered: Range<u64>, record_count: u64) {
        self.first_offset.get_or_insert(covered.start.max(self.offsets.start));
        self.offsets.start = covered.end;
        self.records.record_count += record_count;
    }

    fn add_message(&mut self, offset: u64, chunk: &Chunk, message: &Record) -> bool {
        let max_bytes = self.max_bytes().saturating_sub(self.finished_bytes);
        let published_ms = self.skew.to_wall(chunk.at_ms);
        let fits = with_record(message, published_ms, self.read.is_compacted, |record| {
            self.messages.try_push(offset.cast_signed(), record, max_bytes)
        });
        if fits {
            self.advance(offset..offset + 1, 1);
        }
        fits
    }

    fn add_batch(
        &mut self,
        entry: &EntryChunks,
        chunk: &Chunk,
        info: BatchInfo,
    ) -> Result<bool, LogError> {
        let is_cut = chunk.first.0 < entry.visible.start;
        if info.format == BatchFormat::Kafka && !is_cut {
            return self.add_stored(chunk, &entry.kafka_batch(chunk)?);
        }
        let offset_of = |delta: u32| chunk.first.0 + u64::from(delta);
        let plain = match entry.expand(chunk, info)? {
            Expanded::Packed(plain) => plain,
            // A consumer skips the records before its position, but it must not receive purged ones.
            Expanded::Kafka(batch) => {
                let rest =
                    batch.retain(|record| offset_of(record.offset_delta) >= entry.visible.start);
                let rest = rest.and_then(|bytes| StoredBatch::new(&bytes)).map_err(unreadable)?;
                return self.add_stored(chunk, &rest);
            }
        };
        for record in packed::records(&plain) {
            let offset = offset_of(record.offset_delta);
            if self.offsets.contains(&offset) && !entry.visible.is_absent(offset) {
                let message = record.decode(&plain).ok_or_else(|| unreadable(()))?;
                if !self.add_message(offset, chunk, &message) {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    fn add_stored(&mut self, chunk: &Chunk, batch: &StoredBatch) -> Result<bool, LogError> {
        let bytes = batch.bytes();
        if self.bytes() + bytes.len() > self.max_bytes() {
            return Ok(false);
        }
        self.finish_messages()?;
        self.append(&batch.prefix(chunk.first.0.cast_signed()));
        self.append_shared(bytes.slice(PREFIX_BYTES..));
        self.records.has_zstd |= matches!(batch.codec(), Ok(Codec::Zstd));
        let record_count = if batch.is_control() { 0 } else { batch.record_count() };
        // The consumer skips the records of the first batch that precede its offset.
        let requested_offsets = chunk.end().saturating_sub(self.offsets.start);
        self.advance(chunk.first.0..chunk.end(), requested_offsets.min(record_count.into()));
        Ok(true)
    }

    /// Closes the batches of single messages, and compresses them if the topic has a codec.
    fn finish_messages(&mut self) -> Result<(), LogError> {
        if self.messages.written_bytes() == 0 {
            return Ok(());
        }
        let written = std::mem::take(&mut self.messages).finish();
        let compression = self.read.compression;
        for batch in compress_written(written, compression).map_err(unreadable)? {
            self.append_shared(payload::share(batch));
        }
        self.records.has_zstd |= compression.codec == Codec::Zstd;
        Ok(())
    }

    fn append(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
        self.finished_bytes += bytes.len();
    }

    fn append_shared(&mut self, bytes: Bytes) {
        if bytes.len() <= MAX_COPIED_BYTES {
            return self.append(&bytes);
        }
        self.finish_buffer();
        self.finished_bytes += bytes.len();
        self.records.parts.push(bytes);
    }

    fn finish_buffer(&mut self) {
        if !self.buffer.is_empty() {
            self.records.parts.push(payload::share(std::mem::take(&mut self.buffer).into()));
        }
    }
}
