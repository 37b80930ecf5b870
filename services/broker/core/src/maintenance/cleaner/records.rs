//! Decodes the three kinds of chunks for the cleaner, and encodes the batches that lose records.

use bytes::Bytes;
use kafka::compression::Codec;
use kafka::stored_batch::{ExpandedBatch, MAX_EXPANDED_BYTES, StoredBatch};
use messaging::cleaner::{ChunkRecords, RecordKey, TransactionRole};
use messaging::frame::{self, Record};
use messaging::partition::{BatchFormat, BatchInfo, Content};

use crate::encoding::kafka::{is_tombstone, key_bytes};
use crate::encoding::packed::{self, PackedWriter};

/// The records of one chunk, without compression.
pub(super) enum StoredRecords {
    Single(Record),
    Kafka { info: BatchInfo, role: TransactionRole, batch: ExpandedBatch },
    Packed { info: BatchInfo, codec: Codec, plain: Bytes },
}

impl ChunkRecords for StoredRecords {
    fn decode(content: Content, bytes: &Bytes) -> Option<Self> {
        let info = match content {
            Content::Record(size) => return frame::record(bytes, 0, size).map(Self::Single),
            Content::Batch { info, .. } => info,
            _ => return None,
        };
        if let BatchFormat::Packed { codec } = info.format {
            let codec = Codec::from_number(codec).ok()?;
            let plain = codec.decompress(bytes, info.expanded_bytes as usize).ok()?;
            return Some(Self::Packed { info, codec, plain: plain.into() });
        }
        let batch = StoredBatch::new(bytes).ok()?;
        let role = if batch.is_control() {
            TransactionRole::Marker(batch.producer_id())
        } else if batch.is_transactional() {
            TransactionRole::Records(batch.producer_id())
        } else {
            TransactionRole::None
        };
        Some(Self::Kafka { info, role, batch: batch.expand(MAX_EXPANDED_BYTES).ok()? })
    }

    fn role(&self) -> TransactionRole {
        match self {
            Self::Kafka { role, .. } => *role,
            Self::Single(_) | Self::Packed { .. } => TransactionRole::None,
        }
    }

    fn for_each(&self, visit: &mut dyn FnMut(RecordKey<'_>)) -> Option<()> {
        match self {
            Self::Single(record) => visit_message(0, record, visit),
            Self::Kafka { batch, .. } => {
                for record in batch.records() {
                    let record = record.ok()?;
                    visit(RecordKey::new(record.offset_delta, record.key, record.value.is_none()));
                }
            }
            Self::Packed { plain, .. } => {
                for record in packed::records(plain) {
                    visit_message(record.offset_delta, &record.decode(plain)?, visit);
                }
            }
        }
        Some(())
    }

    fn retain(&self, offset_deltas: &[u32]) -> Option<(BatchInfo, Bytes)> {
        let mut survivors = offset_deltas.iter().peekable();
        let mut survives = |offset_delta: u32| survivors.next_if_eq(&&offset_delta).is_some();
        match self {
            Self::Single(_) => None,
            Self::Kafka { info, batch, .. } => {
                let mut retained = BatchInfo::kafka(info.count, -1, 0);
                let bytes = batch.retain(|record| {
                    let is_retained = survives(record.offset_delta);
                    if is_retained {
                        retained.max_timestamp = retained.max_timestamp.max(record.timestamp);
                        retained.expanded_bytes += record.encoded_bytes() as u32;
                    }
                    is_retained
                });
                Some((retained, bytes.ok()?))
            }
            Self::Packed { info, codec, plain } => {
                let mut writer = PackedWriter::default();
                for record in packed::records(plain).filter(|record| survives(record.offset_delta))
                {
                    let bytes = plain.get(record.at..record.at + record.size.total() as usize)?;
                    writer.push(record.offset_delta, record.size, bytes);
                }
                let (retained, bytes) = writer.finish(info.count, (*codec).into());
                Some((retained, bytes.into()))
            }
        }
    }
}

fn visit_message(offset_delta: u32, record: &Record, visit: &mut dyn FnMut(RecordKey<'_>)) {
    let envelope = &record.envelope;
    let key = envelope.key.as_deref().map(|key| key_bytes(key, &envelope.attributes));
    visit(RecordKey::new(offset_delta, key.as_deref(), is_tombstone(record)));
}
