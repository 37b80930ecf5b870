//! Record batches of format version 2, <https://kafka.apache.org/documentation/#recordbatch>.

use bytes::Bytes;

use crate::wire::{DecodeError, Decoded, Reader, Writer, varint_len};
use crate::{Error, ErrorCode, compression};

/// Maximum number of headers of a record.
pub const MAX_HEADERS: usize = 1_000;

const MAGIC: i8 = 2;
/// The positions of fields in the header of a batch.
const LENGTH_AT: usize = 8;
const MAGIC_AT: usize = 16;
const CRC_AT: usize = 17;
const ATTRIBUTES_AT: usize = 21;
const HEADER_BYTES: usize = 61;
/// The bits of the attributes.
const CODEC: i16 = 0x07;
const TRANSACTIONAL_OR_CONTROL: i16 = 0x30;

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
        if bytes.get(MAGIC_AT).is_some_and(|magic| magic.cast_signed() != MAGIC) {
            return Err(ErrorCode::UnsupportedForMessageFormat
                .with("only record batches of Kafka 0.11 and later are supported"));
        }
        let (attributes, mut batch) = Self::decode_header(bytes)?;
        if attributes & TRANSACTIONAL_OR_CONTROL != 0 {
            return Err(ErrorCode::InvalidRecord.with("transactions are not supported"));
        }
        if attributes & CODEC != 0 {
            let plain = compression::decompress(attributes & CODEC, &batch.records, max_bytes)?;
            batch.records = plain.into();
        }
        Ok(batch)
    }

    fn decode_header(bytes: &Bytes) -> Result<(i16, Self), Error> {
        let mut reader = Reader::new(bytes);
        let (_base_offset, len) = (reader.i64()?, reader.i32()?);
        if usize::try_from(len) != Ok(reader.rest.len()) {
            return Err(ErrorCode::InvalidRecord.with("a partition needs exactly one whole batch"));
        }
        let (_leader_epoch, _magic, crc) = (reader.i32()?, reader.i8()?, reader.i32()?);
        if crc.cast_unsigned() != crc32c::crc32c(reader.rest) {
            return Err(ErrorCode::CorruptMessage.with("the checksum of the batch is wrong"));
        }
        let (attributes, last_delta) = (reader.i16()?, reader.i32()?);
        let (base_timestamp, _max_timestamp) = (reader.i64()?, reader.i64()?);
        let (id, epoch, first, count) =
            (reader.i64()?, reader.i16()?, reader.i32()?, reader.i32()?);
        let sequence = match (u64::try_from(id), u16::try_from(epoch), u32::try_from(first)) {
            (Ok(producer_id), Ok(epoch), Ok(first)) => Some(Sequence { producer_id, epoch, first }),
            (Ok(_), ..) => return Err(DecodeError::Invalid.into()),
            (Err(_), ..) => None,
        };
        let count = usize::try_from(count).ok().filter(|_| count > 0 && last_delta == count - 1);
        let (count, records) = (count.ok_or(DecodeError::Invalid)?, bytes.slice(HEADER_BYTES..));
        Ok((attributes, Self { sequence, count, base_timestamp, records }))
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
            visit(read_record(&mut reader, self.base_timestamp)?)?;
        }
        if reader.rest.is_empty() { Ok(()) } else { Err(DecodeError::Invalid.into()) }
    }
}

impl From<DecodeError> for Error {
    fn from(_: DecodeError) -> Self {
        ErrorCode::InvalidRecord.with("the record batch is malformed")
    }
}

fn read_record<'a>(reader: &mut Reader<'a>, base_timestamp: i64) -> Result<Record<'a>, Error> {
    let field = |reader: &mut Reader<'a>| -> Decoded<_> {
        let len = reader.varint()?;
        reader.nullable(len)
    };
    let (len, before) = (reader.varint()?, reader.rest.len());
    let (_attributes, timestamp_delta, _offset) =
        (reader.i8()?, reader.varint()?, reader.varint()?);
    let (key, value) = (field(reader)?, field(reader)?);
    let count = usize::try_from(reader.varint()?).map_err(|_| DecodeError::Invalid)?;
    if count > MAX_HEADERS {
        let message = format_args!("a record has more than {MAX_HEADERS} headers");
        return Err(ErrorCode::InvalidRecord.with(message));
    }
    let header = |_| {
        let name = field(reader)?.and_then(|name| str::from_utf8(name).ok());
        Ok((name.ok_or(DecodeError::Invalid)?, field(reader)?))
    };
    let headers = (0..count).map(header).collect::<Decoded<_>>()?;
    if usize::try_from(len) != Ok(before - reader.rest.len()) {
        return Err(DecodeError::Invalid.into());
    }
    Ok(Record { timestamp: base_timestamp.wrapping_add(timestamp_delta), key, value, headers })
}

/// Encodes records with ascending offsets as uncompressed batches.
#[derive(Debug, Default)]
pub struct BatchWriter {
    writer: Writer,
    open: Option<OpenBatch>,
}

#[derive(Debug)]
struct OpenBatch {
    /// The position of its header.
    at: usize,
    base_offset: i64,
    last_delta: i32,
    base_timestamp: i64,
    max_timestamp: i64,
    count: i32,
}

impl BatchWriter {
    /// Preallocates `bytes` for the batches.
    #[must_use]
    pub fn with_capacity(bytes: usize) -> Self {
        Self { writer: Writer::new(Vec::with_capacity(bytes), 0), open: None }
    }

    /// Appends a record, unless the batches would then have more than `max_bytes`.
    pub fn try_push(&mut self, offset: i64, record: &Record<'_>, max_bytes: usize) -> bool {
        // The offsets of one batch differ by less than 2^31, and a restore skips more than that.
        let deltas = self.open.as_ref().and_then(|open| {
            let timestamp_delta = record.timestamp.checked_sub(open.base_timestamp)?;
            Some((i32::try_from(offset - open.base_offset).ok()?, timestamp_delta))
        });
        let (offset_delta, timestamp_delta) = deltas.unwrap_or_default();
        let len = record_len(record, offset_delta, timestamp_delta);
        let header = if deltas.is_some() { 0 } else { HEADER_BYTES };
        if self.writer.bytes.len() + header + varint_len(signed(len)) + len > max_bytes {
            return false;
        }
        if deltas.is_none() {
            self.start(offset, record.timestamp);
        }
        if let Some(open) = &mut self.open {
            (open.last_delta, open.count) = (offset_delta, open.count + 1);
            open.max_timestamp = open.max_timestamp.max(record.timestamp);
        }
        let writer = self.writer.varint(signed(len)).i8(0);
        writer.varint(timestamp_delta).varint(offset_delta.into());
        writer.varint_bytes(record.key).varint_bytes(record.value);
        writer.varint(signed(record.headers.len()));
        for (name, value) in &record.headers {
            writer.varint_bytes(Some(name.as_bytes())).varint_bytes(*value);
        }
        true
    }

    /// Appends a batch without records, which moves a consumer past the offset `last`.
    pub fn skip_through(&mut self, last: i64) {
        self.start(last, -1);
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
        let (at, base_timestamp, max_timestamp) = (self.writer.bytes.len(), timestamp, timestamp);
        self.open = Some(OpenBatch {
            at,
            base_offset,
            last_delta: 0,
            base_timestamp,
            max_timestamp,
            count: 0,
        });
        self.writer.raw(&[0; HEADER_BYTES]);
    }

    fn close(&mut self) {
        let Some(open) = self.open.take() else { return };
        let mut header = Writer::default();
        header.i64(open.base_offset).i32(0).i32(-1).i8(MAGIC).i32(0);
        header.i16(0).i32(open.last_delta).i64(open.base_timestamp).i64(open.max_timestamp);
        header.i64(-1).i16(-1).i32(-1).i32(open.count);
        let batch = &mut self.writer.bytes[open.at..];
        batch[..HEADER_BYTES].copy_from_slice(&header.bytes);
        let crc = crc32c::crc32c(&batch[ATTRIBUTES_AT..]);
        batch[CRC_AT..ATTRIBUTES_AT].copy_from_slice(&crc.to_be_bytes());
        self.writer.set_len(open.at + LENGTH_AT);
    }
}

fn signed(len: usize) -> i64 {
    i64::try_from(len).unwrap_or(i64::MAX)
}

/// Returns the size of a record after its length field.
fn record_len(record: &Record<'_>, offset_delta: i32, timestamp_delta: i64) -> usize {
    let field =
        |bytes: Option<&[u8]>| bytes.map_or(1, |it| varint_len(signed(it.len())) + it.len());
    let headers = record.headers.iter().map(|(name, it)| field(Some(name.as_bytes())) + field(*it));
    let numbers = [timestamp_delta, offset_delta.into(), signed(record.headers.len())];
    let fields = field(record.key) + field(record.value) + headers.sum::<usize>();
    1 + numbers.map(varint_len).iter().sum::<usize>() + fields
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;

    use super::*;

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
            changes.into_iter().for_each(|(at, byte)| bytes[at] = byte);
            let crc = crc32c::crc32c(&bytes[ATTRIBUTES_AT..]);
            bytes[CRC_AT..ATTRIBUTES_AT].copy_from_slice(&crc.to_be_bytes());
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
        let (one, mut writer) = (encode(&[sample()]).len(), BatchWriter::default());
        assert!(!writer.try_push(0, &sample(), one - 1) && writer.try_push(0, &sample(), one));
        assert!(writer.try_push(1 << 32, &sample(), 2 * one));
        assert_eq!(writer.finish()[one..][..8], (1_i64 << 32).to_be_bytes());
    }
}
