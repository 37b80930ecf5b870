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
    let limit = if max < MAX_EXPANDED_BYTES { "max.message.bytes" } else { "the broker's limit" };
    let message = format_args!("the batch has {len} bytes, but {limit} is {max}");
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

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::batch::{ATTRIBUTES_AT, CONTROL_BIT, Record, TRANSACTIONAL_BIT, set_checksum};

    const CODECS: [Codec; 5] =
        [Codec::Uncompressed, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];

    /// Encodes a record with a key for each pair of an offset and a timestamp.
    fn batch(records: &[(i64, i64)], codec: Codec, change: impl FnOnce(&mut BatchHeader)) -> Bytes {
        let mut writer = BatchWriter::default();
        for &(offset, timestamp) in records {
            let key = (timestamp != 13).then_some(&b"key"[..]);
            let headers = vec![("name", None)];
            let record = Record { timestamp, key, value: Some(&[7; 200]), headers };
            assert!(writer.try_push(offset, &record, usize::MAX));
        }
        let written = StoredBatch::new(&writer.finish()).unwrap();
        let mut header = written.header.clone();
        header.last_offset_delta = header.records_count - 1;
        change(&mut header);
        encode(header, codec.into(), &written.payload())
    }

    fn validate(bytes: &Bytes, rules: &BatchRules) -> Result<ValidBatch, Rejection> {
        ProducedBatch::decode(bytes)?.validate(rules, &mut |_| Ok(()), |_| ())
    }

    /// Returns the offset delta and the timestamp of each record in a batch with a valid header.
    fn contents(bytes: &Bytes) -> Vec<(u32, i64)> {
        BatchHeader::verified(bytes).unwrap();
        let batch = StoredBatch::new(bytes).unwrap().expand(MAX_EXPANDED_BYTES).unwrap();
        let records = batch.records().map(Result::unwrap);
        records.map(|record| (record.offset_delta, record.timestamp)).collect()
    }

    #[test]
    fn batch_is_encoded_again_only_for_another_codec() {
        for sent_codec in CODECS {
            let sent = batch(&[(0, 9), (1, 5)], sent_codec, |_| ());
            assert_eq!(validate(&sent, &BatchRules::default()).unwrap().bytes, sent);
            for codec in CODECS {
                let rules = BatchRules { compression: Some(codec.into()), ..BatchRules::default() };
                let valid = validate(&sent, &rules).unwrap();
                assert_eq!(StoredBatch::new(&valid.bytes).unwrap().codec().unwrap(), codec);
                assert_eq!(valid.bytes.as_ptr() == sent.as_ptr(), codec == sent_codec);
                assert_eq!(
                    (contents(&valid.bytes), valid.max_timestamp),
                    (vec![(0, 9), (1, 5)], 9)
                );
            }
        }
    }

    #[test]
    fn wrong_offset_deltas_and_largest_timestamp_are_corrected() {
        for records in [[(0, 5), (1, 9)], [(0, 5), (4, 9)]] {
            let sent = batch(&records, Codec::Gzip, |header| header.max_timestamp = -1);
            let valid = validate(&sent, &BatchRules::default()).unwrap();
            assert_eq!(contents(&valid.bytes), [(0, 5), (1, 9)]);
            assert_eq!(StoredBatch::new(&valid.bytes).unwrap().header.max_timestamp, 9);
        }
    }

    #[test]
    fn append_time_replaces_timestamps_and_their_bounds() {
        let rules = BatchRules { append_time: Some(70), max_timestamp: 0, ..BatchRules::default() };
        let valid = validate(&batch(&[(0, 5), (1, 900)], Codec::Lz4, |_| ()), &rules).unwrap();
        assert_eq!(contents(&valid.bytes), [(0, 70), (1, 70)]);
    }

    #[test]
    fn rejection_lists_invalid_records_and_prefers_timestamp_error() {
        let rules = BatchRules {
            needs_keys: true,
            min_timestamp: 10,
            max_timestamp: 20,
            ..BatchRules::default()
        };
        let sent =
            batch(&[(0, 10), (1, 13), (2, -1), (3, 21), (4, 9), (5, 20)], Codec::Zstd, |_| ());
        let rejection = validate(&sent, &rules).unwrap_err();
        let positions: Vec<_> = rejection.records.iter().map(|(position, _)| *position).collect();
        assert_eq!((rejection.error.code, positions), (ErrorCode::InvalidTimestamp, vec![1, 3, 4]));
    }

    #[test]
    fn header_that_contradicts_records_or_claims_broker_flags_is_rejected() {
        let code = |change: fn(&mut BatchHeader)| {
            let sent = batch(&[(0, 5), (1, 5)], Codec::Snappy, change);
            validate(&sent, &BatchRules::default()).unwrap_err().error.code
        };
        let too_few = code(|header| *header = header.clone().records_count(1).last_offset_delta(0));
        let too_many =
            code(|header| *header = header.clone().records_count(3).last_offset_delta(2));
        assert_eq!([too_few, too_many], [ErrorCode::InvalidRecord; 2]);
        assert_eq!(code(|header| header.attributes = CONTROL_BIT), ErrorCode::InvalidRecord);
        assert_eq!(code(|header| header.attributes = TRANSACTIONAL_BIT), ErrorCode::InvalidRecord);
        assert_eq!(
            code(|header| header.attributes = LOG_APPEND_TIME_BIT),
            ErrorCode::InvalidTimestamp
        );
    }

    #[test]
    fn size_limit_applies_to_sent_and_to_stored_batch() {
        let sent = batch(&[(0, 5), (1, 5)], Codec::Zstd, |_| ());
        let exact = BatchRules { max_bytes: sent.len(), ..BatchRules::default() };
        assert!(validate(&sent, &exact).is_ok());
        let smaller = BatchRules { max_bytes: sent.len() - 1, ..exact };
        let uncompressed = BatchRules { compression: Some(Codec::Uncompressed.into()), ..exact };
        for rules in [smaller, uncompressed] {
            assert_eq!(validate(&sent, &rules).unwrap_err().error.code, ErrorCode::MessageTooLarge);
        }
    }

    #[test]
    fn retained_records_keep_their_offsets_and_codec() {
        let sent = batch(&[(0, 9), (1, 5), (2, 7)], Codec::Zstd, |_| ());
        let expanded = StoredBatch::new(&sent).unwrap().expand(MAX_EXPANDED_BYTES).unwrap();
        let rest = expanded.retain(|record| record.offset_delta == 1).unwrap();
        assert_eq!(contents(&rest), [(1, 5)]);
        let rest = StoredBatch::new(&rest).unwrap();
        assert_eq!(rest.codec().unwrap(), Codec::Zstd);
        assert_eq!((rest.header.last_offset_delta, rest.header.max_timestamp), (2, 5));
    }

    proptest! {
        /// The checksum is corrected, so that the damage reaches the codecs and the records.
        #[test]
        fn damaged_batch_is_rejected_or_readable(
            codec in 0..CODECS.len(),
            changes in vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
        ) {
            let mut bytes = batch(&[(0, 5), (1, 6)], CODECS[codec], |_| ()).to_vec();
            let checked = &mut bytes[ATTRIBUTES_AT..];
            for (position, byte) in changes {
                *position.get_mut(checked) = byte;
            }
            set_checksum(&mut bytes);
            if let Ok(valid) = validate(&bytes.into(), &BatchRules::default()) {
                let deltas: Vec<_> = contents(&valid.bytes).iter().map(|(delta, _)| *delta).collect();
                prop_assert_eq!(deltas, (0..valid.count).collect::<Vec<_>>());
            }
        }
    }
}
