//! Record batches in the form in which the broker stores and serves them: as their producer sent them.
//!
//! [`StoredBatch`] reads only the header. [`ExpandedBatch`] has the records without compression.

use bytes::Bytes;

use crate::batch::{
    BatchHeader, CODEC_BITS, CONTROL_BIT, HEADER_BYTES, LENGTH_END, LOG_APPEND_TIME_BIT,
    MAX_HEADERS, NO_TIMESTAMP, Record, TRANSACTIONAL_BIT,
};
use crate::codec;
use crate::compression::{self, Codec, Compression};
use crate::wire::{DecodeError, Reader};
use crate::{Error, ErrorCode};

/// Maximum size of the records of a batch without compression.
pub const MAX_EXPANDED_BYTES: usize = 12 << 20;
/// The size of the fields that the checksum does not cover and that differ between the stored and the
/// served batch: the base offset, the length and the leader epoch.
pub const PREFIX_BYTES: usize = 16;

/// The partitions have no leader epochs.
const NO_LEADER_EPOCH: i32 = -1;
/// The longest encodings of numbers with 32 and with 64 bits.
const MAX_VARINT_BYTES: usize = 5;
const MAX_VARLONG_BYTES: usize = 10;

/// One whole batch. Its checksum is not verified.
#[derive(Clone, Debug)]
pub struct StoredBatch {
    pub(crate) header: BatchHeader,
    pub(crate) bytes: Bytes,
}

impl StoredBatch {
    /// Decodes the header of the batch at the start of `bytes`, and ignores any later batches.
    pub fn new(bytes: &Bytes) -> Result<Self, Error> {
        let header: BatchHeader = codec::read(&mut Reader::new(bytes))?;
        let len = usize::try_from(header.batch_length).unwrap_or(0) + LENGTH_END;
        if !(HEADER_BYTES..=bytes.len()).contains(&len) {
            return Err(DecodeError::Truncated.into());
        }
        Ok(Self { header, bytes: bytes.slice(..len) })
    }

    /// The encoded batch.
    #[must_use]
    pub const fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The records as they are stored, which is with compression if the batch has a codec.
    #[must_use]
    pub fn payload(&self) -> Bytes {
        self.bytes.slice(HEADER_BYTES..)
    }

    /// The offset that the header states. Only a served batch has the right one.
    #[must_use]
    pub const fn base_offset(&self) -> i64 {
        self.header.base_offset
    }

    /// The number of records.
    #[must_use]
    pub fn record_count(&self) -> u32 {
        u32::try_from(self.header.records_count).unwrap_or(0)
    }

    /// Fails for a codec that the protocol does not define.
    pub fn codec(&self) -> Result<Codec, Error> {
        Codec::from_number((self.header.attributes & CODEC_BITS) as u8)
    }

    /// The ID of the producer, or -1.
    #[must_use]
    pub const fn producer_id(&self) -> i64 {
        self.header.producer_id
    }

    /// Returns true if the batch belongs to a transaction.
    #[must_use]
    pub const fn is_transactional(&self) -> bool {
        self.header.attributes & TRANSACTIONAL_BIT != 0
    }

    /// Returns true if the batch is the marker of a transaction.
    #[must_use]
    pub const fn is_control(&self) -> bool {
        self.header.attributes & CONTROL_BIT != 0
    }

    /// Returns the bytes that replace the first [`PREFIX_BYTES`] when the batch is served.
    #[must_use]
    pub fn prefix(&self, base_offset: i64) -> [u8; PREFIX_BYTES] {
        let mut prefix = [0; PREFIX_BYTES];
        prefix[..8].copy_from_slice(&base_offset.to_be_bytes());
        prefix[8..LENGTH_END].copy_from_slice(&self.header.batch_length.to_be_bytes());
        prefix[LENGTH_END..].copy_from_slice(&NO_LEADER_EPOCH.to_be_bytes());
        prefix
    }

    /// Decompresses the records, which may have up to `max_bytes` afterwards.
    pub fn expand(&self, max_bytes: usize) -> Result<ExpandedBatch, Error> {
        let records = match self.codec()? {
            Codec::Uncompressed => self.payload(),
            codec => codec.decompress(&self.bytes[HEADER_BYTES..], max_bytes)?.into(),
        };
        Ok(self.with_records(records))
    }

    /// Like [`Self::expand`], with the [`ExpandedBatch::record_bytes`] of an earlier call.
    #[must_use]
    pub fn with_records(&self, records: Bytes) -> ExpandedBatch {
        ExpandedBatch { header: self.header.clone(), records }
    }
}

/// A batch whose records are not compressed.
#[derive(Clone, Debug)]
pub struct ExpandedBatch {
    pub(crate) header: BatchHeader,
    records: Bytes,
}

impl ExpandedBatch {
    /// The encoded records.
    #[must_use]
    pub const fn record_bytes(&self) -> &Bytes {
        &self.records
    }

    /// Iterates over the records. It ends after the first error.
    #[must_use]
    pub fn records(&self) -> RecordViews<'_> {
        let is_append_time = self.header.attributes & LOG_APPEND_TIME_BIT != 0;
        RecordViews {
            rest: &self.records,
            base_timestamp: self.header.base_timestamp,
            append_time: is_append_time.then_some(self.header.max_timestamp),
        }
    }

    /// Encodes a batch with the records that `keep` selects, which may be none. It has the same codec,
    /// producer and range of offsets.
    pub fn retain(&self, mut keep: impl FnMut(&RecordView<'_>) -> bool) -> Result<Bytes, Error> {
        let mut header = self.header.clone();
        header.records_count = 0;
        header.max_timestamp = NO_TIMESTAMP;
        let mut records = Vec::new();
        for record in self.records() {
            let record = record?;
            if keep(&record) {
                header.records_count += 1;
                header.max_timestamp = header.max_timestamp.max(record.timestamp);
                records.extend_from_slice(record.encoded);
            }
        }
        // Clients do not expect a compressed stream in a batch without records.
        let number = if records.is_empty() { 0 } else { header.attributes & CODEC_BITS };
        Ok(encode(header, Codec::from_number(number as u8)?.into(), &records))
    }
}

/// Encodes a batch from its header and its uncompressed records.
pub(crate) fn encode(mut header: BatchHeader, compression: Compression, records: &[u8]) -> Bytes {
    header.attributes = header.attributes & !CODEC_BITS | i16::from(compression.codec.number());
    let mut batch = compression::append_compressed(compression, records, vec![0; HEADER_BYTES]);
    header.seal(&mut batch);
    batch.into()
}

/// Compresses each batch in the output of a [`BatchWriter`](crate::batch::BatchWriter).
pub fn compress_written(mut batches: Bytes, compression: Compression) -> Result<Vec<Bytes>, Error> {
    let mut compressed = Vec::new();
    while !batches.is_empty() {
        let StoredBatch { header, bytes } = StoredBatch::new(&batches)?;
        batches = batches.slice(bytes.len()..);
        let is_unchanged = compression.codec == Codec::Uncompressed || header.records_count == 0;
        if is_unchanged {
            compressed.push(bytes);
        } else {
            compressed.push(encode(header, compression, &bytes[HEADER_BYTES..]));
        }
    }
    Ok(compressed)
}

/// A record whose fields are slices of its batch. Reading it allocates nothing.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct RecordView<'a> {
    /// The distance of its offset from the base offset of the batch.
    pub offset_delta: u32,
    /// Unix time in milliseconds, or -1.
    pub timestamp: i64,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    header_count: usize,
    /// The encoded headers, which are known to be well-formed.
    headers: &'a [u8],
    /// The whole record with its length.
    pub(crate) encoded: &'a [u8],
}

impl<'a> RecordView<'a> {
    /// Iterates over the names and values of the headers.
    pub fn headers(&self) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> + use<'a> {
        let mut rest = self.headers;
        (0..self.header_count).map_while(move |_| read_header(&mut rest))
    }

    /// The size of the encoded record.
    #[must_use]
    pub const fn encoded_bytes(&self) -> usize {
        self.encoded.len()
    }

    /// Collects the headers. A name that is not UTF-8, which no stored batch has, becomes empty.
    #[must_use]
    pub fn to_record(&self) -> Record<'a> {
        let headers =
            self.headers().map(|(name, value)| (str::from_utf8(name).unwrap_or(""), value));
        Record {
            timestamp: self.timestamp,
            key: self.key,
            value: self.value,
            headers: headers.collect(),
        }
    }
}

/// The iterator of [`ExpandedBatch::records`].
#[derive(Debug)]
pub struct RecordViews<'a> {
    rest: &'a [u8],
    base_timestamp: i64,
    /// The timestamp of all records, if the batch has the type `LogAppendTime`.
    append_time: Option<i64>,
}

impl<'a> RecordViews<'a> {
    /// Returns `None` if the record is malformed.
    fn read(&mut self) -> Option<RecordView<'a>> {
        let start = self.rest;
        let mut fields = read_bytes(&mut self.rest)??;
        let encoded = &start[..start.len() - self.rest.len()];
        let _attributes = fields.split_off_first()?;
        let timestamp_delta = read_varint(&mut fields, MAX_VARLONG_BYTES)?;
        let timestamp = self.base_timestamp.wrapping_add(timestamp_delta);
        let offset_delta = u32::try_from(read_varint(&mut fields, MAX_VARINT_BYTES)?).ok()?;
        let key = read_bytes(&mut fields)?;
        let value = read_bytes(&mut fields)?;
        let header_count = usize::try_from(read_varint(&mut fields, MAX_VARINT_BYTES)?).ok()?;
        let headers = fields;
        for _ in 0..header_count {
            read_header(&mut fields)?;
        }
        let timestamp = self.append_time.unwrap_or(timestamp);
        let record =
            RecordView { offset_delta, timestamp, key, value, header_count, headers, encoded };
        fields.is_empty().then_some(record)
    }
}

impl<'a> Iterator for RecordViews<'a> {
    type Item = Result<RecordView<'a>, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let error = match self.read() {
            Some(record) if record.header_count <= MAX_HEADERS => return Some(Ok(record)),
            Some(_) => ErrorCode::InvalidRecord
                .with(format_args!("a record has more than {MAX_HEADERS} headers")),
            None => DecodeError::Invalid.into(),
        };
        self.rest = &[];
        Some(Err(error))
    }
}

/// Reads a number in zigzag encoding. Clients fail on a longer encoding than its type allows.
fn read_varint(rest: &mut &[u8], max_bytes: usize) -> Option<i64> {
    let mut value = 0_u64;
    for (position, byte) in rest.iter().take(max_bytes).enumerate() {
        value |= u64::from(byte & 0x7f) << (7 * position);
        if byte & 0x80 == 0 {
            *rest = &rest[position + 1..];
            return Some((value >> 1).cast_signed() ^ -(value & 1).cast_signed());
        }
    }
    None
}

/// Reads a length and that many bytes. The inner `None` is null.
fn read_bytes<'a>(rest: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    match read_varint(rest, MAX_VARINT_BYTES)? {
        -1 => Some(None),
        len => rest.split_off(..usize::try_from(len).ok()?).map(Some),
    }
}

fn read_header<'a>(rest: &mut &'a [u8]) -> Option<(&'a [u8], Option<&'a [u8]>)> {
    let name = read_bytes(rest)??;
    let value = read_bytes(rest)?;
    Some((name, value))
}
