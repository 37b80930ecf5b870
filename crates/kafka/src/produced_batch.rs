//! Validates a producer's batch, and returns the bytes that the broker stores.
//!
//! Consumers receive these bytes unchanged, so the validation must reject everything on which they would
//! fail. As in Kafka, the batch is encoded again only if the topic has another codec or the offset deltas
//! are not consecutive, and a wrong largest timestamp in the header is corrected.

use bytes::Bytes;

use crate::batch::{
    BatchHeader, BatchWriter, HEADER_BYTES, LOG_APPEND_TIME_BIT, NO_TIMESTAMP, Sequence,
};
use crate::compression::{Codec, Compression};
use crate::stored_batch::{ExpandedBatch, MAX_EXPANDED_BYTES, RecordView, StoredBatch, encode};
use crate::{DecodeError, Error, ErrorCode};

/// The bit of the attributes with which the log cleaner reinterprets the base timestamp.
const DELETE_HORIZON_BIT: i16 = 0x40;
/// Maximum number of invalid records that a rejection lists.
const MAX_RECORD_ERRORS: usize = 100;
/// Maximum size of a record besides its value. Other APIs store the key and the headers as text, and a
/// dead letter must still fit into a log entry.
pub const MAX_METADATA_BYTES: usize = 1 << 20;

/// The settings of a topic that apply to a batch. The default accepts every well-formed batch.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct BatchRules {
    /// Maximum size of the batch, both as it is sent and as it is stored.
    pub max_bytes: usize,
    /// `None` keeps the producer's codec.
    pub compression: Option<Compression>,
    /// Every record needs a key, because the topic is compacted.
    pub needs_keys: bool,
    /// The broker's time, if it replaces the timestamps of the producer.
    pub append_time: Option<i64>,
    /// The bounds of the producer's timestamps, both inclusive.
    pub min_timestamp: i64,
    pub max_timestamp: i64,
}

impl Default for BatchRules {
    fn default() -> Self {
        Self {
            max_bytes: usize::MAX,
            compression: None,
            needs_keys: false,
            append_time: None,
            min_timestamp: i64::MIN,
            max_timestamp: i64::MAX,
        }
    }
}

/// The reason that a batch is not stored.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Rejection {
    pub error: Error,
    /// The positions of the first invalid records, each with its fault. A client fails these records
    /// with their own message.
    pub records: Vec<(u32, String)>,
}

impl From<Error> for Rejection {
    fn from(error: Error) -> Self {
        Self { error, records: Vec::new() }
    }
}

/// A batch that has passed all checks.
#[derive(Debug)]
#[non_exhaustive]
pub struct ValidBatch {
    /// The batch to store.
    pub bytes: Bytes,
    /// The codec with which it is stored.
    pub codec: Codec,
    /// The number of records.
    pub count: u32,
    /// The largest timestamp, or -1.
    pub max_timestamp: i64,
    /// The size of the records without compression.
    pub expanded_bytes: u32,
}

/// The only batch of a partition in a produce request, with a valid header and checksum.
#[derive(Debug)]
pub struct ProducedBatch {
    batch: StoredBatch,
    sequence: Option<Sequence>,
    codec: Codec,
}

/// The results of a pass over the records.
struct Findings {
    max_timestamp: i64,
    has_consecutive_offsets: bool,
}

impl ProducedBatch {
    /// Checks the header and the checksum.
    pub fn decode(bytes: &Bytes) -> Result<Self, Error> {
        let header = BatchHeader::verified(bytes)?;
        let sequence = header.sequence()?;
        header.produced_count()?;
        let batch = StoredBatch { header, bytes: bytes.clone() };
        if batch.is_control() {
            return Err(ErrorCode::InvalidRecord.with("a client must not write control records"));
        }
        if batch.is_transactional() && sequence.is_none() {
            return Err(ErrorCode::InvalidRecord.with("a transactional batch needs a producer ID"));
        }
        Ok(Self { codec: batch.codec()?, batch, sequence })
    }

    /// Returns `None` unless the producer is idempotent.
    #[must_use]
    pub const fn sequence(&self) -> Option<Sequence> {
        self.sequence
    }

    /// Returns true if the batch belongs to a transaction. It then has a sequence.
    #[must_use]
    pub const fn is_transactional(&self) -> bool {
        self.batch.is_transactional()
    }

    /// The producer's codec.
    #[must_use]
    pub const fn codec(&self) -> Codec {
        self.codec
    }

    /// The size in which it was sent.
    #[must_use]
    pub const fn sent_bytes(&self) -> usize {
        self.batch.bytes.len()
    }

    /// Checks the records, and passes each to `visit`.
    ///
    /// `reserve` gets the size of the decompressed records before each allocation for them.
    pub fn validate(
        &self,
        rules: &BatchRules,
        reserve: &mut dyn FnMut(usize) -> Result<(), Error>,
        visit: impl FnMut(&RecordView<'_>),
    ) -> Result<ValidBatch, Rejection> {
        let sent = &self.batch.bytes;
        check_size(sent, rules)?;
        let payload = &sent[HEADER_BYTES..];
        let records = match self.codec {
            Codec::Uncompressed => sent.slice(HEADER_BYTES..),
            codec => codec.decompress_reserving(payload, MAX_EXPANDED_BYTES, reserve)?.into(),
        };
        let mut expanded = self.batch.with_records(records);
        let claims_append_time = expanded.header.attributes & LOG_APPEND_TIME_BIT != 0;
        if claims_append_time {
            let message = "a producer must not set the timestamp type to LogAppendTime";
            return Err(ErrorCode::InvalidTimestamp.with(message).into());
        }
        let findings = check_records(&expanded, rules, visit)?;

        let mut header = expanded.header.clone();
        header.attributes &= !DELETE_HORIZON_BIT;
        header.max_timestamp = rules.append_time.unwrap_or(findings.max_timestamp);
        if rules.append_time.is_some() {
            header.attributes |= LOG_APPEND_TIME_BIT;
        }
        if !findings.has_consecutive_offsets {
            expanded = renumbered(&expanded)?;
            header.base_timestamp = expanded.header.base_timestamp;
        }
        let max_timestamp = header.max_timestamp;
        let count = header.records_count.cast_unsigned();
        let compression = rules.compression.unwrap_or_else(|| self.codec.into());
        let keeps_records = compression.codec == self.codec
            && findings.has_consecutive_offsets
            && self.codec.is_portable(payload);
        let bytes = if !keeps_records {
            encode(header, compression, expanded.record_bytes())
        } else if header == self.batch.header {
            sent.clone()
        } else {
            let mut corrected = sent.to_vec();
            header.seal(&mut corrected);
            corrected.into()
        };
        check_size(&bytes, rules)?;
        let expanded_bytes = expanded.record_bytes().len() as u32;
        Ok(ValidBatch { bytes, codec: compression.codec, count, max_timestamp, expanded_bytes })
    }
}

fn check_size(batch: &[u8], rules: &BatchRules) -> Result<(), Error> {
    let len = batch.len();
    let max = rules.max_bytes.min(MAX_EXPANDED_BYTES);
    if len <= max {
        return Ok(());
    }
    let message = format_args!("the batch has {len} bytes, but max.message.bytes is {max}");
    Err(ErrorCode::MessageTooLarge.with(message))
}

fn check_records(
    batch: &ExpandedBatch,
    rules: &BatchRules,
    mut visit: impl FnMut(&RecordView<'_>),
) -> Result<Findings, Rejection> {
    let mut findings = Findings { max_timestamp: NO_TIMESTAMP, has_consecutive_offsets: true };
    let mut rejection: Option<Rejection> = None;
    let mut count = 0;
    for record in batch.records() {
        let record = record?;
        findings.max_timestamp = findings.max_timestamp.max(record.timestamp);
        findings.has_consecutive_offsets &= record.offset_delta == count;
        let has_capacity =
            rejection.as_ref().is_none_or(|found| found.records.len() < MAX_RECORD_ERRORS);
        if has_capacity && let Err(error) = check_record(&record, rules) {
            let found = rejection.get_or_insert_with(|| error.clone().into());
            found.records.push((count, error.message.clone().unwrap_or_default()));
            // Kafka reports a wrong timestamp in preference to other faults.
            if error.code == ErrorCode::InvalidTimestamp && found.error.code != error.code {
                found.error = error;
            }
        }
        visit(&record);
        count += 1;
    }
    if count != batch.header.records_count.cast_unsigned() {
        return Err(Error::from(DecodeError::Invalid).into());
    }
    rejection.map_or(Ok(findings), Err)
}

fn check_record(record: &RecordView<'_>, rules: &BatchRules) -> Result<(), Error> {
    if rules.needs_keys && record.key.is_none() {
        return Err(ErrorCode::InvalidRecord.with("a record of a compacted topic needs a key"));
    }
    if record.headers().any(|(name, _)| !name.is_ascii() && str::from_utf8(name).is_err()) {
        return Err(ErrorCode::InvalidRecord.with("the name of a header is not UTF-8"));
    }
    if record.encoded_bytes() - record.value.map_or(0, <[u8]>::len) > MAX_METADATA_BYTES {
        let message = format_args!("a key with its headers exceeds {MAX_METADATA_BYTES} bytes");
        return Err(ErrorCode::MessageTooLarge.with(message));
    }
    let BatchRules { min_timestamp, max_timestamp, .. } = *rules;
    let timestamp = record.timestamp;
    let is_checked = rules.append_time.is_none() && timestamp != NO_TIMESTAMP;
    if is_checked && !(min_timestamp..=max_timestamp).contains(&timestamp) {
        return Err(ErrorCode::InvalidTimestamp.with(format_args!(
            "the timestamp {timestamp} is not within {min_timestamp} to {max_timestamp}, as \
             message.timestamp.before.max.ms and message.timestamp.after.max.ms require"
        )));
    }
    Ok(())
}

/// Encodes the records with consecutive offsets, which some old clients do not send.
fn renumbered(batch: &ExpandedBatch) -> Result<ExpandedBatch, Error> {
    let mut writer = BatchWriter::with_capacity(HEADER_BYTES + batch.record_bytes().len());
    for (offset, record) in (0..).zip(batch.records()) {
        if !writer.try_push(offset, &record?.to_record(), HEADER_BYTES + MAX_EXPANDED_BYTES) {
            let message = format_args!("the batch has more than {MAX_EXPANDED_BYTES} bytes");
            return Err(ErrorCode::MessageTooLarge.with(message));
        }
    }
    let written = StoredBatch::new(&writer.finish())?;
    // The writer starts another batch if the difference of two timestamps overflows.
    if written.header.records_count != batch.header.records_count {
        return Err(DecodeError::Invalid.into());
    }
    written.expand(MAX_EXPANDED_BYTES)
}
