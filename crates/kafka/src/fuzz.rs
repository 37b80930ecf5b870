//! Fuzz tests of the decoders for requests, responses, record batches, compressed records and assignments,
//! and of the validation of produced batches.

use bytes::Bytes;
use sim::given_anything;

use crate::batch::{
    ATTRIBUTES_AT, Batch, BatchHeader, BatchWriter, HEADER_BYTES, LENGTH_END, Record, set_checksum,
};
use crate::codec::Value as _;
use crate::compression::{Codec, GZIP, LZ4, SNAPPY, ZSTD};
use crate::group::MemberDescription;
use crate::messages::{self, APIS};
use crate::produced_batch::{BatchRules, ProducedBatch, Rejection, ValidBatch};
use crate::protocol::tests::without_length;
use crate::protocol::{ApiKey, Request, RequestHeader, Response};
use crate::stored_batch::{MAX_EXPANDED_BYTES, StoredBatch, encode};
use crate::wire::Writer;
use crate::{DecodeError, ErrorCode, compression};

/// The limit on decompressed records.
const MAX_BYTES: usize = 4096;

/// Numbers, and strings, byte strings and arrays with their lengths.
const FIELDS: &[&str] = &[
    "\0",
    "\x01",
    "\x07",
    "\0\0",
    "\0\x01t",
    "\0\x05range",
    "\0\0\0\0",
    "\0\0\0\x01",
    "\0\0\0\x02",
    "\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\0",
    "\0\0\0\0\0\0\0\x09",
    "\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0",
    "\x7f\x7f\x7f\x7f",
    "\u{10ffff}",
];

/// The same for flexible versions, and tagged fields.
const COMPACT_FIELDS: &[&str] = &[
    "\0",
    "\x01",
    "\x02",
    "\x02t",
    "\0\0",
    "\0\0\0\0",
    "\0\0\0\0\0\0\0\x09",
    "0123456789abcdef",
    "\x01\0\x02\x02t",
    "\x01\x01\x08\0\0\0\0\0\0\0\x09",
    "\x02\x07\0\x09\x01x",
    "\u{10ffff}",
];

/// Whole records, and the varints that they consist of.
const RECORDS: &[&str] = &[
    "\x0c\0\0\0\x01\x01\0",
    "\x10\0\x04\x02\x02k\x02v\0",
    "\x14\0\x7f\0\0\x01\x02\x02h\0\x01",
    "\x12\0\0\0\0\x01\x02\x02h\x01",
    "\0",
    "\x01",
    "\x02",
    "\u{10ffff}",
];

/// Stored and empty blocks of the codecs, and copies of earlier output.
const BLOCKS: &[&str] = &[
    "\0",
    "\x01",
    "\x03\0",
    "\0\0\0\0",
    "\0\0\0\x03\x01\0a",
    "\x05\0a\x01\x01",
    "\x02\0\0\0\x10a",
    "\x09\0\0a",
    "\x7b\x7f\0a",
    "\x7f",
];

/// The number of each codec, with the start of a stream. The fragments are text, so they cannot
/// contain these bytes.
const STREAM_STARTS: &[(i16, &[u8])] = &[
    (GZIP, b"\x1f\x8b"),
    (GZIP, b"\x1f\x8b\x08\0\0\0\0\0\0\xff"),
    (SNAPPY, b""),
    (SNAPPY, b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01"),
    (LZ4, b"\x04\x22\x4d\x18"),
    (LZ4, b"\x04\x22\x4d\x18\x60\x40\x82"),
    (ZSTD, b"\x28\xb5\x2f\xfd"),
    (ZSTD, b"\x28\xb5\x2f\xfd\0\0"),
];

given_anything! {
    decoded_request_does_not_depend_on_later_bytes: request, FIELDS;
    decoded_message_survives_encoding: message, FIELDS;
    decoded_flexible_message_survives_encoding: message, COMPACT_FIELDS;
    accepted_records_survive_encoding: records, RECORDS;
    batch_header_is_checked_before_its_records: batch_header, FIELDS;
    stored_batch_has_produced_records: produced_records, RECORDS;
    stored_batch_has_header_that_matches_its_records: produced_header, FIELDS;
    decompression_respects_limit: compressed, BLOCKS;
    assignment_is_no_larger_than_its_bytes: assignment, FIELDS;
}

/// Returns a request without its length. The body of a flexible one starts with the header's tags.
pub(crate) fn request_frame(key: i16, version: i16, body: &[u8]) -> Bytes {
    let header = RequestHeader::default()
        .request_api_key(key)
        .request_api_version(version)
        .correlation_id(7)
        .client_id(Some("client".to_owned()));
    let mut frame = Writer::default();
    header.write(&mut frame);
    frame.raw(body);
    frame.bytes.into()
}

/// Decodes `body` as every version of every request in [`APIS`].
fn request(body: &[u8]) {
    let longer_body = [body, b"\0\0\0\0\0\0\0\0later"].concat();
    for &(api, key, min_version, max_version) in APIS {
        for version in min_version..=max_version {
            let decoded = match messages::decode(&request_frame(key, version, body)) {
                Ok(decoded) => decoded,
                Err(error) => {
                    assert!(!matches!(error, DecodeError::Unsupported { .. }), "{api} {version}");
                    continue;
                }
            };
            // `ApiVersions` accepts a truncated body, so that the client learns the versions.
            if api != "ApiVersions" {
                let longer = messages::decode(&request_frame(key, version, &longer_body)).unwrap();
                assert_eq!(format!("{longer:?}"), format!("{decoded:?}"));
            }
        }
    }
}

/// Decodes `body` as every declared version of every request and response.
///
/// The decoder accepts several encodings of a value, such as null for an empty string. The encoder
/// chooses one, and decoding that must change nothing further.
fn message(body: &[u8]) {
    let correlation_id = [0; size_of::<i32>()];
    let response_frame = Bytes::from([&correlation_id, body].concat());
    for &api in ApiKey::ALL {
        for version in api.versions() {
            let reencode_request = |frame: &Bytes| {
                let (header, request) = Request::decode(frame).ok()?;
                Some(without_length(&request.encode(&header)))
            };
            if let Some(canonical) = reencode_request(&request_frame(api.number(), version, body)) {
                assert_eq!(reencode_request(&canonical), Some(canonical), "{api:?} {version}");
            }
            let reencode_response = |frame: &Bytes| {
                let (header, response) = Response::decode(frame, api, version).ok()?;
                Some(without_length(&response.encode(&header, version)))
            };
            if let Some(canonical) = reencode_response(&response_frame) {
                assert_eq!(reencode_response(&canonical), Some(canonical), "{api:?} {version}");
            }
        }
    }
}

/// Returns a batch with a valid length and checksum. `checked` starts with the attributes.
fn batch_with_checksum(checked: &[u8]) -> Bytes {
    let batch_length = (ATTRIBUTES_AT - LENGTH_END + checked.len()) as i32;
    let mut batch = Writer::default();
    BatchHeader::default().batch_length(batch_length).write(&mut batch);
    batch.bytes.truncate(ATTRIBUTES_AT);
    batch.raw(checked);
    set_checksum(&mut batch.bytes);
    batch.bytes.into()
}

/// Returns an uncompressed batch that claims to have `count` records.
fn batch_of(count: i32, records: &[u8]) -> Bytes {
    let mut batch = [&[0; HEADER_BYTES], records].concat();
    BatchHeader::default()
        .last_offset_delta(count - 1)
        .base_timestamp(1_000)
        .max_timestamp(1_000)
        .records_count(count)
        .seal(&mut batch);
    batch.into()
}

/// Passes each record of a batch to `visit`, and returns true if the batch is valid.
fn read_batch(bytes: &Bytes, mut visit: impl FnMut(&Record<'_>)) -> bool {
    let Ok(batch) = Batch::decode(bytes, MAX_BYTES) else { return false };
    let visited = batch.for_each(|record| {
        visit(&record);
        Ok(())
    });
    visited.is_ok()
}

/// A consumer must read the records that the producer has sent.
fn records(records: &[u8]) {
    for count in 1..=4 {
        let mut writer = BatchWriter::default();
        let mut produced = Vec::new();
        let is_valid = read_batch(&batch_of(count, records), |record| {
            assert!(writer.try_push(produced.len() as i64, record, usize::MAX));
            produced.push(format!("{record:?}"));
        });
        if !is_valid {
            continue;
        }
        assert_eq!(produced.len(), count as usize);
        let mut consumed = Vec::new();
        let mut fetched = writer.finish();
        // The writer starts another batch if two timestamps are too far apart.
        while let Some(len) = fetched.get(8..12) {
            let len = u32::from_be_bytes(len.try_into().unwrap());
            let batch = fetched.split_to(12 + len as usize);
            assert!(read_batch(&batch, |record| consumed.push(format!("{record:?}"))));
        }
        assert_eq!(consumed, produced);
    }
}

fn batch_header(checked: &[u8]) {
    let bytes = batch_with_checksum(checked);
    match Batch::decode(&bytes, MAX_BYTES) {
        Ok(batch) => {
            assert!(batch.count() > 0);
            assert!(batch.record_bytes() <= MAX_BYTES.max(checked.len()));
            let mut count = 0;
            let is_valid = read_batch(&bytes, |_| count += 1);
            assert!(!is_valid || count == batch.count());
        }
        // The client would retry this error.
        Err(error) => assert_ne!(error.code, ErrorCode::CorruptMessage),
    }
}

/// Returns the stored batch, and the records that the validation has seen.
fn validate(sent: &Bytes, rules: &BatchRules) -> Result<(ValidBatch, Vec<String>), Rejection> {
    let mut records = Vec::new();
    let valid = ProducedBatch::decode(sent)?.validate(rules, &mut |_| Ok(()), |record| {
        records.push(format!("{:?}", record.to_record()));
    })?;
    Ok((valid, records))
}

/// If the validation accepts `sent`, the stored batch must have the same records and obey the rules.
fn check_validation(sent: &Bytes, rules: &BatchRules) {
    let Ok((valid, produced)) = validate(sent, rules) else { return };
    assert!(valid.bytes.len() <= rules.max_bytes);
    let header = BatchHeader::verified(&valid.bytes).unwrap();
    let stored = StoredBatch::new(&valid.bytes).unwrap();
    assert!(!stored.is_control());
    assert_eq!(stored.codec().unwrap(), valid.codec);
    let expanded = stored.expand(MAX_EXPANDED_BYTES).unwrap();
    let mut consumed = Vec::new();
    let mut max_timestamp = -1;
    for record in expanded.records() {
        let record = record.unwrap();
        assert_eq!(record.offset_delta as usize, consumed.len());
        assert!(record.key.is_some() || !rules.needs_keys);
        assert!(record.timestamp <= rules.max_timestamp);
        max_timestamp = max_timestamp.max(record.timestamp);
        consumed.push(format!("{:?}", record.to_record()));
    }
    assert_eq!(consumed, produced);
    assert_eq!(header.produced_count().unwrap(), consumed.len());
    assert_eq!(header.max_timestamp, max_timestamp);
    // A mirror sends the stored batch to another broker.
    let (mirrored, _) = validate(&valid.bytes, rules).unwrap();
    assert_eq!(mirrored.bytes, valid.bytes);
}

fn produced_records(records: &[u8]) {
    let strict = BatchRules {
        max_bytes: 120,
        compression: Some(Codec::Snappy.into()),
        needs_keys: true,
        max_timestamp: 1_002,
        ..BatchRules::default()
    };
    for count in 1..=4 {
        let plain = batch_of(count, records);
        let header = BatchHeader::verified(&plain).unwrap();
        for sent in [plain, encode(header, Codec::Lz4.into(), records)] {
            check_validation(&sent, &BatchRules::default());
            check_validation(&sent, &strict);
        }
    }
}

/// Overwrites a valid batch with `bytes`, at each position of the header that the checksum covers.
fn produced_header(bytes: &[u8]) {
    let valid = batch_of(2, RECORDS[..2].concat().as_bytes());
    assert!(validate(&valid, &BatchRules::default()).is_ok());
    for start in ATTRIBUTES_AT..HEADER_BYTES {
        let mut sent = valid.to_vec();
        for (target, byte) in sent[start..HEADER_BYTES].iter_mut().zip(bytes) {
            *target = *byte;
        }
        set_checksum(&mut sent);
        check_validation(&sent.into(), &BatchRules::default());
    }
}

fn compressed(blocks: &[u8]) {
    for (codec, start) in STREAM_STARTS {
        let input = [start, blocks].concat();
        let Ok(plain) = compression::decompress(*codec, &input, MAX_BYTES) else { continue };
        assert!(plain.len() <= MAX_BYTES);
        if let Some(smaller_limit) = plain.len().checked_sub(1) {
            let error = compression::decompress(*codec, &input, smaller_limit).unwrap_err();
            assert_eq!(error.code, ErrorCode::MessageTooLarge);
        }
    }
}

/// The leader of a consumer group chooses these bytes.
fn assignment(bytes: &[u8]) {
    let assignment = Bytes::copy_from_slice(bytes);
    let partitions = MemberDescription { assignment, ..MemberDescription::default() }.partitions();
    assert!(partitions.len() * size_of::<i32>() <= bytes.len());
}
