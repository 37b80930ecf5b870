//! Converts a producer's batch into single records, as 0.2.0 does. This serves until every broker
//! supports stored batches.

use broker_core::directory::TopicHandle;
use broker_core::encoding::kafka::envelope;
use broker_core::topics::ordered::EncodedBatch;
use broker_core::topics::publish::{check_retention, compaction_key};
use bytes::Bytes;
use kafka::batch::{Batch, Record};
use kafka::{Error, ErrorCode};
use messaging::frame::{Envelope, Records};

use crate::errors;
use crate::trace::BatchSummary;

/// Maximum size of a batch after decompression, and of the records in its log entry.
const MAX_BATCH_BYTES: usize = 12 << 20;
/// Maximum number of records in a batch.
const MAX_BATCH_RECORDS: usize = 150_000;
/// The size of a Kafka record without a key, a value and headers.
const MIN_RECORD_BYTES: usize = 7;
/// The usual size of the envelope that a record gets in the log.
const ENVELOPE_BYTES: usize = 64;

fn too_large(quantity: &str, max: u64) -> Error {
    ErrorCode::MessageTooLarge.with(format_args!("{quantity} exceeds {max}"))
}

/// Also adds each record to `summary`.
pub(super) fn convert(
    sent: &Bytes,
    topic: &TopicHandle,
    max_message_bytes: u64,
    summary: &mut BatchSummary,
) -> Result<EncodedBatch, Error> {
    let batch = Batch::decode(sent, MAX_BATCH_BYTES)?;
    if batch.count() > MAX_BATCH_RECORDS {
        return Err(too_large("the record count of the batch", MAX_BATCH_RECORDS as u64));
    }
    // The count is only the client's claim so far, so the size of the batch limits the allocation.
    let plausible_count = batch.count().min(batch.record_bytes() / MIN_RECORD_BYTES);
    let mut encoded = EncodedBatch {
        records: Records::with_capacity(batch.record_bytes() + ENVELOPE_BYTES * plausible_count),
        keys: Vec::new(),
    };
    batch.for_each(|record| {
        let envelope = envelope(&record);
        push_record(&mut encoded, &record, &envelope, topic, max_message_bytes)?;
        summary.add(envelope);
        Ok(())
    })?;
    check_retention(topic, encoded.records.len()).map_err(errors::of_partition)?;
    Ok(encoded)
}

fn push_record(
    encoded: &mut EncodedBatch,
    record: &Record<'_>,
    envelope: &Envelope,
    topic: &TopicHandle,
    max_message_bytes: u64,
) -> Result<(), Error> {
    let EncodedBatch { records, keys } = encoded;
    if topic.entry.compacted {
        let Some(key) = record.key else {
            return Err(ErrorCode::InvalidRecord.with("a record of a compacted topic needs a key"));
        };
        keys.push(compaction_key(key));
    }
    match record.value {
        // In a compacted topic, an empty body is a tombstone. In Kafka, only a null value is one.
        Some([]) if topic.entry.compacted => records.push_empty(envelope),
        value => records.push(envelope, value.unwrap_or_default()),
    }
    let size = records.sizes.last().map_or(0, |size| size.body.max(size.envelope));
    if u64::from(size) > max_message_bytes {
        let quantity = "the size of a value, or of a key with its headers,";
        return Err(too_large(quantity, max_message_bytes));
    }
    if records.len() > MAX_BATCH_BYTES {
        return Err(too_large("the size of the stored batch", MAX_BATCH_BYTES as u64));
    }
    Ok(())
}
