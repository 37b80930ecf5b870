//! Record batches of format version 2, <https://kafka.apache.org/documentation/#recordbatch>.

use bytes::Bytes;

use crate::codec::{self, Value as _, structs};
use crate::wire::{DecodeError, Reader, Writer, varint_bytes_len, varint_len};
use crate::{Error, ErrorCode, compression};

/// Maximum number of headers of a record.
pub const MAX_HEADERS: usize = 1_000;

/// The format version.
const MAGIC: i8 = 2;
pub(crate) const HEADER_BYTES: usize = 61;
/// The position from which `batch_length` counts.
pub(crate) const LENGTH_END: usize = 12;
/// The position of `magic`, which is the same in the earlier formats.
const MAGIC_AT: usize = 16;
const CRC_AT: usize = 17;
/// The position of `attributes`, from which on the checksum covers the batch.
pub(crate) const ATTRIBUTES_AT: usize = 21;

/// The bits of a batch's attributes.
pub(crate) const CODEC_BITS: i16 = 0x07;
pub(crate) const LOG_APPEND_TIME_BIT: i16 = 0x08;
pub(crate) const TRANSACTIONAL_BIT: i16 = 0x10;
pub(crate) const CONTROL_BIT: i16 = 0x20;
/// A record has a byte of attributes, none of which is defined.
const RECORD_ATTRIBUTES: [u8; 1] = [0];
pub(crate) const NO_TIMESTAMP: i64 = -1;

structs! {
    /// The fields before the records of a batch. The default has no producer and no leader epoch.
    pub(crate) struct BatchHeader {
        base_offset: i64,
        /// The number of bytes after this field.
        batch_length: i32,
        partition_leader_epoch: i32 { versions: 0.., default: -1 },
        magic: i8 { versions: 0.., default: MAGIC },
        /// The CRC-32C of all later bytes.
        crc: u32,
        attributes: i16,
        last_offset_delta: i32,
        base_timestamp: i64,
        max_timestamp: i64,
        producer_id: i64 { versions: 0.., default: -1 },
        producer_epoch: i16 { versions: 0.., default: -1 },
        base_sequence: i32 { versions: 0.., default: -1 },
        records_count: i32,
    }
}

impl BatchHeader {
    /// Decodes the header of `batch`, and verifies its format, its length and its checksum.
    pub(crate) fn verified(batch: &Bytes) -> Result<Self, Error> {
        if batch.get(MAGIC_AT).is_some_and(|magic| magic.cast_signed() != MAGIC) {
            return Err(ErrorCode::UnsupportedForMessageFormat
                .with("only record batches of Kafka 0.11 and later are supported"));
        }
        let header: Self = codec::read(&mut Reader::new(batch))?;
        if usize::try_from(header.batch_length) != Ok(batch.len() - LENGTH_END) {
            return Err(ErrorCode::InvalidRecord.with("a partition needs exactly one whole batch"));
        }
        if header.crc != checksum::crc32c(&batch[ATTRIBUTES_AT..]) {
            return Err(ErrorCode::CorruptMessage.with("the checksum of the batch is wrong"));
        }
        Ok(header)
    }

    /// Returns `None` unless the producer is idempotent.
    pub(crate) fn sequence(&self) -> Result<Option<Sequence>, DecodeError> {
        let Ok(producer_id) = u64::try_from(self.producer_id) else { return Ok(None) };
        let epoch = u16::try_from(self.producer_epoch).map_err(|_| DecodeError::Invalid)?;
        let first = u32::try_from(self.base_sequence).map_err(|_| DecodeError::Invalid)?;
        Ok(Some(Sequence { producer_id, epoch, first }))
    }

    /// A producer's batch has at least one record, and no gaps between its offsets.
    pub(crate) fn produced_count(&self) -> Result<usize, DecodeError> {
        if self.records_count <= 0 || self.last_offset_delta != self.records_count - 1 {
            return Err(DecodeError::Invalid);
        }
        Ok(self.records_count as usize)
    }

    /// Writes the header, with the length and the checksum, to the start of `batch`. The records
    /// must already follow it.
    pub(crate) fn seal(mut self, batch: &mut [u8]) {
        self.batch_length = (batch.len() - LENGTH_END) as i32;
        let mut encoded = Writer::with_capacity(HEADER_BYTES);
        self.write(&mut encoded);
        batch[..HEADER_BYTES].copy_from_slice(&encoded.bytes);
        set_checksum(batch);
    }
}

pub(crate) fn set_checksum(batch: &mut [u8]) {
    let crc = checksum::crc32c(&batch[ATTRIBUTES_AT..]);
    batch[CRC_AT..ATTRIBUTES_AT].copy_from_slice(&crc.to_be_bytes());
}

/// The name and the value of a record header.
pub type Header<'a> = (&'a str, Option<&'a [u8]>);

/// A record. `None` is null, which differs from empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Record<'a> {
    /// Unix time in milliseconds, or -1.
    pub timestamp: i64,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    pub headers: Vec<Header<'a>>,
}

/// The position of a batch in the sequence of an idempotent producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sequence {
    pub producer_id: u64,
    pub epoch: u16,
    /// The sequence number of the first record.
    pub first: u32,
}

/// A batch from a producer, with a valid checksum and without compression.
#[derive(Debug)]
pub struct Batch {
    sequence: Option<Sequence>,
    count: usize,
    base_timestamp: i64,
    records: Bytes,
}

impl Batch {
    /// Decodes the only batch of a partition in a produce request. Its records may have up to
    /// `max_bytes` after decompression.
    pub fn decode(bytes: &Bytes, max_bytes: usize) -> Result<Self, Error> {
        let header = BatchHeader::verified(bytes)?;
        let sequence = header.sequence()?;
        let count = header.produced_count()?;
        if header.attributes & (TRANSACTIONAL_BIT | CONTROL_BIT) != 0 {
            return Err(ErrorCode::InvalidRecord.with("transactions are not supported"));
        }
        let records = match header.attributes & CODEC_BITS {
            compression::UNCOMPRESSED => bytes.slice(HEADER_BYTES..),
            codec => compression::decompress(codec, &bytes[HEADER_BYTES..], max_bytes)?.into(),
        };
        Ok(Self { sequence, count, base_timestamp: header.base_timestamp, records })
    }

    /// Returns `None` unless the producer is idempotent.
    #[must_use]
    pub const fn sequence(&self) -> Option<Sequence> {
        self.sequence
    }

    /// The number of records that the batch claims to have. It is at least 1.
    #[must_use]
    pub const fn count(&self) -> usize {
        self.count
    }

    /// The size of the records without compression.
    #[must_use]
    pub fn record_bytes(&self) -> usize {
        self.records.len()
    }

    /// Passes each record to `visit`. Fails unless the batch has exactly [`count`](Self::count).
    pub fn for_each(
        &self,
        mut visit: impl FnMut(Record<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut reader = Reader::new(&self.records);
        for _ in 0..self.count {
            // The broker assigns the offsets, in the order of the records.
            let (_offset_delta, record) = read_record(&mut reader, self.base_timestamp)?;
            visit(record)?;
        }
        if reader.rest.is_empty() { Ok(()) } else { Err(DecodeError::Invalid.into()) }
    }
}

impl From<DecodeError> for Error {
    fn from(_: DecodeError) -> Self {
        ErrorCode::InvalidRecord.with("the record batch is malformed")
    }
}

/// Returns a record, after the distance of its offset from that of its batch.
fn read_record<'a>(
    reader: &mut Reader<'a>,
    base_timestamp: i64,
) -> Result<(i64, Record<'a>), Error> {
    let claimed_len = reader.varint()?;
    let remaining_before = reader.rest.len();
    let _attributes = reader.take(RECORD_ATTRIBUTES.len())?;
    let timestamp = base_timestamp.wrapping_add(reader.varint()?);
    let offset_delta = reader.varint()?;
    let key = reader.varint_bytes()?;
    let value = reader.varint_bytes()?;
    let headers = read_headers(reader)?;
    if usize::try_from(claimed_len) != Ok(remaining_before - reader.rest.len()) {
        return Err(DecodeError::Invalid.into());
    }
    Ok((offset_delta, Record { timestamp, key, value, headers }))
}

fn read_headers<'a>(reader: &mut Reader<'a>) -> Result<Vec<Header<'a>>, Error> {
    let count = usize::try_from(reader.varint()?).map_err(|_| DecodeError::Invalid)?;
    if count > MAX_HEADERS {
        let message = format_args!("a record has more than {MAX_HEADERS} headers");
        return Err(ErrorCode::InvalidRecord.with(message));
    }
    let mut headers = Vec::new();
    for _ in 0..count {
        let name = reader.varint_bytes()?.ok_or(DecodeError::Invalid)?;
        let name = str::from_utf8(name).map_err(|_| DecodeError::Invalid)?;
        let value = reader.varint_bytes()?;
        headers.push((name, value));
    }
    Ok(headers)
}

/// Encodes records with ascending offsets as uncompressed batches.
#[derive(Debug, Default)]
pub struct BatchWriter {
    writer: Writer,
    open: Option<OpenBatch>,
}

/// The batch to which records are being appended. Its header is written when it is closed.
#[derive(Debug)]
struct OpenBatch {
    /// The position of the header in the writer.
    position: usize,
    header: BatchHeader,
}

/// The distance of a record from the first one of its batch.
#[derive(Clone, Copy, Default)]
struct Deltas {
    offset: i32,
    timestamp: i64,
}

impl OpenBatch {
    /// Returns `None` if a distance is too large for the format. A restore skips that many offsets.
    fn deltas(&self, offset: i64, timestamp: i64) -> Option<Deltas> {
        Some(Deltas {
            offset: i32::try_from(offset - self.header.base_offset).ok()?,
            timestamp: timestamp.checked_sub(self.header.base_timestamp)?,
        })
    }
}

impl BatchWriter {
    /// Preallocates `bytes` for the batches.
    #[must_use]
    pub fn with_capacity(bytes: usize) -> Self {
        Self { writer: Writer::with_capacity(bytes), open: None }
    }

    /// Appends a record, unless the batches would then have more than `max_bytes`.
    pub fn try_push(&mut self, offset: i64, record: &Record<'_>, max_bytes: usize) -> bool {
        let deltas = self.open.as_ref().and_then(|open| open.deltas(offset, record.timestamp));
        let needs_new_batch = deltas.is_none();
        let deltas = deltas.unwrap_or_default();
        let len = record_len(record, deltas);
        let header_len = if needs_new_batch { HEADER_BYTES } else { 0 };
        if self.writer.bytes.len() + header_len + varint_len(signed(len)) + len > max_bytes {
            return false;
        }
        if needs_new_batch {
            self.start(offset, record.timestamp);
        }
        if let Some(OpenBatch { header, .. }) = &mut self.open {
            header.last_offset_delta = deltas.offset;
            header.records_count += 1;
            header.max_timestamp = header.max_timestamp.max(record.timestamp);
        }
        self.writer.varint(signed(len));
        write_record(&mut self.writer, record, deltas);
        true
    }

    /// Returns the size of the batches so far.
    #[must_use]
    pub fn written_bytes(&self) -> usize {
        self.writer.bytes.len()
    }

    /// Appends a batch without records, which moves a consumer past the offset `last`.
    pub fn skip_through(&mut self, last: i64) {
        self.start(last, NO_TIMESTAMP);
        self.close();
    }

    /// Returns the batches.
    #[must_use]
    pub fn finish(mut self) -> Bytes {
        self.close();
        self.writer.bytes.into()
    }

    fn start(&mut self, base_offset: i64, timestamp: i64) {
        self.close();
        let header = BatchHeader {
            base_offset,
            base_timestamp: timestamp,
            max_timestamp: timestamp,
            ..BatchHeader::default()
        };
        self.open = Some(OpenBatch { position: self.writer.bytes.len(), header });
        self.writer.raw(&[0; HEADER_BYTES]);
    }

    fn close(&mut self) {
        if let Some(open) = self.open.take() {
            open.header.seal(&mut self.writer.bytes[open.position..]);
        }
    }
}

fn signed(len: usize) -> i64 {
    i64::try_from(len).unwrap_or(i64::MAX)
}

/// Writes the fields of a record that follow its length.
fn write_record(writer: &mut Writer, record: &Record<'_>, deltas: Deltas) {
    writer.raw(&RECORD_ATTRIBUTES);
    writer.varint(deltas.timestamp);
    writer.varint(deltas.offset.into());
    writer.varint_bytes(record.key);
    writer.varint_bytes(record.value);
    writer.varint(signed(record.headers.len()));
    for (name, value) in &record.headers {
        writer.varint_bytes(Some(name.as_bytes()));
        writer.varint_bytes(*value);
    }
}

/// Returns the number of bytes that [`write_record`] writes.
fn record_len(record: &Record<'_>, deltas: Deltas) -> usize {
    let mut len = RECORD_ATTRIBUTES.len()
        + varint_len(deltas.timestamp)
        + varint_len(deltas.offset.into())
        + varint_bytes_len(record.key)
        + varint_bytes_len(record.value)
        + varint_len(signed(record.headers.len()));
    for (name, value) in &record.headers {
        len += varint_bytes_len(Some(name.as_bytes())) + varint_bytes_len(*value);
    }
    len
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;

    use super::*;
    use crate::stored_batch::StoredBatch;

    fn encode(records: &[Record<'_>]) -> Bytes {
        let mut writer = BatchWriter::default();
        assert!((0..).zip(records).all(|(at, record)| writer.try_push(at, record, usize::MAX)));
        writer.finish()
    }

    fn validate(bytes: &Bytes) -> Result<(), Error> {
        Batch::decode(bytes, 1 << 16)?.for_each(|_| Ok(()))
    }

    fn sample() -> Record<'static> {
        let headers = vec![("h", None), ("h", Some(&b"x"[..]))];
        Record { timestamp: 5, key: Some(b"key"), value: Some(b"value"), headers }
    }

    #[test]
    fn written_records_are_read_with_their_offsets_across_gaps_and_batches() {
        let offsets = [3, 7, 1 << 40];
        let mut writer = BatchWriter::default();
        for offset in offsets {
            assert!(writer.try_push(offset, &sample(), usize::MAX));
        }
        writer.skip_through(1 << 41);
        let mut rest = writer.finish();
        let mut found = Vec::new();
        while let Ok(batch) = StoredBatch::new(&rest) {
            rest = rest.slice(batch.bytes().len()..);
            for record in batch.expand(0).unwrap().records() {
                found.push(batch.base_offset() + i64::from(record.unwrap().offset_delta));
            }
        }
        assert_eq!((found, rest.len()), (offsets.to_vec(), 0));
    }

    proptest! {
        #[test]
        fn records_survive_encoding(fields in vec(
            (-1..i64::MAX, option::of(vec(any::<u8>(), 0..200)), vec((".{0,3}", any::<bool>()), 0..3)),
            1..5,
        )) {
            let records: Vec<_> = fields.iter().map(|(timestamp, value, headers)| Record {
                timestamp: *timestamp,
                key: value.as_deref().and_then(|value| value.get(1..)),
                value: value.as_deref(),
                headers: headers.iter().map(|(name, is_set)| (&**name, is_set.then_some(&[][..]))).collect(),
            }).collect();
            let mut expected = records.iter();
            Batch::decode(&encode(&records), 0).unwrap().for_each(|record| {
                assert_eq!(Some(&record), expected.next());
                Ok(())
            }).unwrap();
            prop_assert_eq!(expected.next(), None);
        }

        /// The checksum is corrected, so that the damage reaches the codecs and the records.
        #[test]
        fn damaged_batch_causes_no_panic(changes in vec((ATTRIBUTES_AT..95, any::<u8>()), 1..4)) {
            let mut bytes = encode(&[sample(), sample()]).to_vec();
            for (position, byte) in changes {
                bytes[position] = byte;
            }
            set_checksum(&mut bytes);
            let error = validate(&bytes.into()).err().map(|error| error.code);
            prop_assert_ne!(error, Some(ErrorCode::CorruptMessage));
        }
    }

    #[test]
    fn truncated_repeated_or_corrupt_batch_is_rejected() {
        let valid = encode(&[sample()]);
        let code = |bytes: Vec<u8>| validate(&bytes.into()).unwrap_err().code;
        for len in 0..valid.len() {
            assert_eq!(code(valid[..len].to_vec()), ErrorCode::InvalidRecord);
        }
        assert_eq!(code(valid.repeat(2)), ErrorCode::InvalidRecord);
        assert_eq!(code([&valid[..valid.len() - 1], b"y"].concat()), ErrorCode::CorruptMessage);
    }

    #[test]
    fn large_gap_starts_new_batch_within_limit() {
        let one = encode(&[sample()]).len();
        let mut writer = BatchWriter::default();
        assert!(!writer.try_push(0, &sample(), one - 1));
        assert!(writer.try_push(0, &sample(), one));
        assert!(writer.try_push(1 << 32, &sample(), 2 * one));
        assert_eq!(writer.finish()[one..][..8], (1_i64 << 32).to_be_bytes());
    }
}
