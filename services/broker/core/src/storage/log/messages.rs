//! Expands the chunks of a partition into single messages.

use std::ops::Range;

use bytes::Bytes;
use chassis::budget::Charge;
use chassis::payload;
use kafka::compression::Codec;
use kafka::stored_batch::{ExpandedBatch, StoredBatch};
use messaging::frame::{self, Record};
use messaging::partition::{BatchFormat, BatchInfo, Chunk, Content};
use raft_node::Group;

use super::chunks::{ChunkReader, EntryChunks};
use super::{PartitionMessage, Selection, Selector, record_bytes};
use crate::encoding::kafka::envelope;
use crate::encoding::packed;
use crate::error::LogError;
use crate::storage::batch_cache;
use crate::storage::state_machine::PartitionMachine;

/// The memory of a decoded message besides its key, body and attributes.
const MESSAGE_OVERHEAD_BYTES: u64 = 384;

/// The decompressed records of a stored batch.
pub(crate) enum Expanded {
    Kafka(ExpandedBatch),
    /// The input of [`packed::records`].
    Packed(Bytes),
}

/// Returns the error for a stored batch that cannot be decoded.
pub(crate) fn unreadable<E>(_cause: E) -> LogError {
    LogError::Unreadable { source: None }
}

impl EntryChunks {
    /// Returns one of its chunks that is a batch of the Kafka protocol.
    pub(crate) fn kafka_batch(&self, chunk: &Chunk) -> Result<StoredBatch, LogError> {
        let bytes = chunk.bytes(&self.payload).ok_or_else(|| unreadable(()))?;
        StoredBatch::new(&bytes).map_err(unreadable)
    }

    /// Decompresses one of its batches, or takes the records from the cache.
    pub(crate) fn expand(&self, chunk: &Chunk, info: BatchInfo) -> Result<Expanded, LogError> {
        let max_bytes = info.expanded_bytes as usize;
        let key = self.cache_key(chunk);
        if let BatchFormat::Packed { codec } = info.format {
            let bytes = chunk.bytes(&self.payload).ok_or_else(|| unreadable(()))?;
            let decompress = || Codec::from_number(codec)?.decompress(&bytes, max_bytes);
            let plain = batch_cache::get_or_insert(key, decompress).map_err(unreadable)?;
            return Ok(Expanded::Packed(plain));
        }
        let batch = self.kafka_batch(chunk)?;
        let records = match batch.codec().map_err(unreadable)? {
            Codec::Uncompressed => batch.payload(),
            codec => {
                let decompress = || codec.decompress(&batch.payload(), max_bytes);
                batch_cache::get_or_insert(key, decompress).map_err(unreadable)?
            }
        };
        Ok(Expanded::Kafka(batch.with_records(records)))
    }
}

/// The state of a [`MessageCollector`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Collecting {
    More,
    /// The caller needs no further message.
    Stopped,
    /// The messages have reached the size limit or exhausted the memory budget. There is at least one.
    Full,
}

/// Collects the messages that `select` takes, oldest first.
pub(crate) struct MessageCollector<'a> {
    select: Selector<'a>,
    pub(crate) messages: Vec<PartitionMessage>,
    /// The memory that the messages keep in use.
    bytes: u64,
    max_bytes: u64,
    charge: Charge,
}

impl<'a> MessageCollector<'a> {
    /// The collector is full when its messages take about `max_bytes` of memory.
    pub(crate) fn new(select: Selector<'a>, max_bytes: u64) -> Self {
        Self { select, messages: Vec::new(), bytes: 0, max_bytes, charge: Charge::current() }
    }

    /// Charges the memory budget for `more` bytes that are needed briefly. Returns false if the
    /// collector is full. Without a size limit, it waits for the budget instead.
    pub(crate) async fn reserve(&mut self, more: u64) -> Result<bool, LogError> {
        let bytes = self.bytes + more;
        if self.messages.is_empty() || self.max_bytes == u64::MAX {
            self.charge.wait_for(bytes).await.map_err(|_| LogError::Overloaded)?;
            return Ok(true);
        }
        Ok(self.bytes < self.max_bytes && self.charge.try_overdraw(bytes))
    }

    /// Visits the messages in a range of offsets.
    pub(crate) async fn read(
        &mut self,
        group: &Group<PartitionMachine>,
        offsets: Range<u64>,
    ) -> Result<Collecting, LogError> {
        let mut reader = ChunkReader::new(group, offsets.clone());
        while let Some(entry) = reader.next().await? {
            let state = self.add_entry(&entry, &offsets).await?;
            if state != Collecting::More {
                return Ok(state);
            }
        }
        Ok(Collecting::More)
    }

    /// Visits those messages of an entry that are in `offsets`.
    pub(crate) async fn add_entry(
        &mut self,
        entry: &EntryChunks,
        offsets: &Range<u64>,
    ) -> Result<Collecting, LogError> {
        let mut is_retained = false;
        for chunk in &entry.chunks {
            let covered = chunk.first.0.max(offsets.start)..chunk.end().min(offsets.end);
            let offset = match self.next_selected(entry, covered.clone()) {
                Ok(offset) => offset,
                Err(Collecting::More) => continue,
                Err(state) => return Ok(state),
            };
            match chunk.content {
                Content::Record(size) => {
                    let record = frame::record(&entry.payload, chunk.at, size);
                    let record = record.ok_or_else(|| unreadable(()))?;
                    // A message keeps its whole log entry in memory.
                    if !std::mem::replace(&mut is_retained, true) {
                        self.bytes += entry.payload.len() as u64;
                    }
                    self.messages.push(PartitionMessage { offset, at_ms: chunk.at_ms, record });
                }
                Content::Batch { info, .. } => {
                    let adding = self.add_batch(entry, chunk, info, offset..covered.end);
                    let state = Box::pin(adding).await?;
                    if state != Collecting::More {
                        return Ok(state);
                    }
                }
                _ => return Err(unreadable(())),
            }
        }
        Ok(Collecting::More)
    }

    /// Returns the first of `offsets` that has a message which the caller takes, or else the state.
    fn next_selected(
        &mut self,
        entry: &EntryChunks,
        offsets: Range<u64>,
    ) -> Result<u64, Collecting> {
        for offset in offsets {
            // The end can advance during a read, which must not then continue after a hole.
            if offset >= entry.visible.end {
                return Err(Collecting::Stopped);
            }
            if entry.visible.contains(offset) {
                match (self.select)(offset) {
                    Selection::Take => return Ok(offset),
                    Selection::Skip => (),
                    Selection::Stop => return Err(Collecting::Stopped),
                }
            }
        }
        Err(Collecting::More)
    }

    /// Adds the selected messages of a batch. The caller has already selected the first of `offsets`.
    async fn add_batch(
        &mut self,
        entry: &EntryChunks,
        chunk: &Chunk,
        info: BatchInfo,
        offsets: Range<u64>,
    ) -> Result<Collecting, LogError> {
        if !self.reserve(entry.payload.len() as u64 + u64::from(info.expanded_bytes)).await? {
            return Ok(Collecting::Full);
        }
        match entry.expand(chunk, info)? {
            Expanded::Kafka(_) if entry.kafka_batch(chunk)?.is_control() => Ok(Collecting::More),
            Expanded::Kafka(batch) => {
                let records = batch.records().map(|record| {
                    let record = record.map_err(unreadable)?;
                    let decode = move || {
                        let body = payload::copy(record.value.unwrap_or_default());
                        Some(Record { envelope: envelope(&record.to_record()), body })
                    };
                    Ok((record.offset_delta, decode))
                });
                self.add_records(entry, chunk, offsets, records)
            }
            Expanded::Packed(plain) => {
                let plain = &plain;
                let records = packed::records(plain).map(|record| {
                    let decode = move || {
                        let Record { envelope, body } = record.decode(plain)?;
                        Some(Record { envelope, body: payload::copy(&body) })
                    };
                    Ok((record.offset_delta, decode))
                });
                self.add_records(entry, chunk, offsets, records)
            }
        }
    }

    /// `records` has the offset delta and the decoder of each record. A decoder copies the body, so
    /// that the message does not keep the whole batch in memory.
    fn add_records<D: FnOnce() -> Option<Record>>(
        &mut self,
        entry: &EntryChunks,
        chunk: &Chunk,
        offsets: Range<u64>,
        records: impl Iterator<Item = Result<(u32, D), LogError>>,
    ) -> Result<Collecting, LogError> {
        let mut selected = offsets.start;
        for record in records {
            let (offset_delta, decode) = record?;
            let offset = chunk.first.0 + u64::from(offset_delta);
            if offset > selected {
                selected = match self.next_selected(entry, offset..offsets.end) {
                    Ok(selected) => selected,
                    Err(state) => return Ok(state),
                };
            }
            if offset < selected {
                continue;
            }
            if self.bytes >= self.max_bytes {
                return Ok(Collecting::Full);
            }
            let record = decode().ok_or_else(|| unreadable(()))?;
            let key_bytes = record.envelope.key.as_ref().map_or(0, String::len) as u64;
            self.bytes += record_bytes(&record) + key_bytes + MESSAGE_OVERHEAD_BYTES;
            self.messages.push(PartitionMessage { offset, at_ms: chunk.at_ms, record });
        }
        Ok(Collecting::More)
    }
}
