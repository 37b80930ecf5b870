//! The primitive types of the protocol: integers, varints and runs of bytes.

use bytes::{BufMut as _, Bytes};

/// Maximum number of array elements and tagged fields in one message.
const MAX_ELEMENTS: usize = 100_000;
/// The length that stands for null.
pub(crate) const NULL_LENGTH: i64 = -1;
/// The size of the length that precedes a frame.
const FRAME_LENGTH_BYTES: usize = size_of::<u32>();

/// The bits of a varint's byte that hold a part of the number.
const VARINT_PAYLOAD: u8 = 0x7f;
/// The bit that is set in every byte of a varint but the last.
const VARINT_CONTINUES: u8 = 0x80;

/// A request cannot be decoded. The server must close the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    #[error("the request ends within a field")]
    Truncated,
    #[error("the request has an invalid length, number or string")]
    Invalid,
    #[error("the request has more than {MAX_ELEMENTS} array elements")]
    TooManyElements,
    #[error("version {version} of the API with the key {key} is not supported")]
    Unsupported { key: i16, version: i16 },
}

pub(crate) type Decoded<T> = Result<T, DecodeError>;

/// The version of a message, which selects its fields and their encoding.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Format {
    pub(crate) version: i16,
    /// A flexible version has compact lengths, and tagged fields after each struct (KIP-482).
    pub(crate) is_flexible: bool,
}

/// A cursor over received bytes.
#[derive(Debug)]
pub(crate) struct Reader<'a> {
    source: &'a Bytes,
    pub(crate) rest: &'a [u8],
    pub(crate) format: Format,
    /// The number of elements that the message has claimed so far.
    elements: usize,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(source: &'a Bytes) -> Self {
        Self { source, rest: source, format: Format::default(), elements: 0 }
    }

    pub(crate) fn take(&mut self, len: usize) -> Decoded<&'a [u8]> {
        self.rest.split_off(..len).ok_or(DecodeError::Truncated)
    }

    /// Takes bytes without copying them. They keep the whole source in memory.
    pub(crate) fn take_shared(&mut self, len: usize) -> Decoded<Bytes> {
        Ok(self.source.slice_ref(self.take(len)?))
    }

    pub(crate) fn take_array<const N: usize>(&mut self) -> Decoded<[u8; N]> {
        self.take(N)?.try_into().map_err(|_| DecodeError::Truncated)
    }

    pub(crate) fn unsigned_varint(&mut self) -> Decoded<u64> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let [byte] = self.take_array()?;
            value |= u64::from(byte & VARINT_PAYLOAD) << shift;
            if byte & VARINT_CONTINUES == 0 {
                return Ok(value);
            }
        }
        Err(DecodeError::Invalid)
    }

    /// Reads a number in zigzag encoding.
    pub(crate) fn varint(&mut self) -> Decoded<i64> {
        let value = self.unsigned_varint()?;
        Ok((value >> 1).cast_signed() ^ -(value & 1).cast_signed())
    }

    /// Reads a key or a value of a record, which may be null.
    pub(crate) fn varint_bytes(&mut self) -> Decoded<Option<&'a [u8]>> {
        match nullable_length(self.varint()?)? {
            Some(len) => self.take(len).map(Some),
            None => Ok(None),
        }
    }

    /// Counts elements against the limit of the message. A decoded element can be a hundred times as
    /// large as its encoding, so the size of the frame alone would be a loose limit on memory.
    pub(crate) fn claim_elements(&mut self, count: usize) -> Decoded<()> {
        self.elements = self.elements.saturating_add(count);
        if self.elements > MAX_ELEMENTS {
            return Err(DecodeError::TooManyElements);
        }
        Ok(())
    }
}

/// Validates a length, and returns `None` for null.
pub(crate) fn nullable_length(len: i64) -> Decoded<Option<usize>> {
    if len == NULL_LENGTH {
        return Ok(None);
    }
    usize::try_from(len).map(Some).map_err(|_| DecodeError::Invalid)
}

/// A buffer of bytes to send.
#[derive(Debug, Default)]
pub(crate) struct Writer {
    pub(crate) bytes: Vec<u8>,
    pub(crate) format: Format,
    shared: Vec<SharedPart>,
}

/// Bytes that belong into a frame, but are not copied into its buffer.
#[derive(Debug)]
struct SharedPart {
    /// The position in the buffer at which they are inserted.
    position: usize,
    bytes: Bytes,
}

impl Writer {
    pub(crate) fn with_capacity(capacity: usize) -> Self {
        Self { bytes: Vec::with_capacity(capacity), ..Self::default() }
    }

    /// Starts a frame, whose length [`Self::into_frame`] sets.
    pub(crate) fn for_frame() -> Self {
        // Most responses other than metadata fit without growing the buffer.
        let mut writer = Self::with_capacity(128);
        writer.raw(&[0; FRAME_LENGTH_BYTES]);
        writer
    }

    /// Returns the parts of the frame in order.
    pub(crate) fn into_frame(mut self) -> Vec<Bytes> {
        let shared_len: usize = self.shared.iter().map(|part| part.bytes.len()).sum();
        let frame_len = self.bytes.len() - FRAME_LENGTH_BYTES + shared_len;
        self.bytes[..FRAME_LENGTH_BYTES].copy_from_slice(&(frame_len as u32).to_be_bytes());

        let buffer = Bytes::from(self.bytes);
        let mut parts = Vec::with_capacity(2 * self.shared.len() + 1);
        let mut start = 0;
        for shared in self.shared {
            parts.push(buffer.slice(start..shared.position));
            parts.push(shared.bytes);
            start = shared.position;
        }
        parts.push(buffer.slice(start..));
        parts
    }

    pub(crate) fn raw(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Adds bytes to a frame without copying them.
    pub(crate) fn shared(&mut self, bytes: &Bytes) {
        self.shared.push(SharedPart { position: self.bytes.len(), bytes: bytes.clone() });
    }

    pub(crate) fn unsigned_varint(&mut self, mut value: u64) {
        while value > u64::from(VARINT_PAYLOAD) {
            self.bytes.put_u8(value as u8 | VARINT_CONTINUES);
            value >>= 7;
        }
        self.bytes.put_u8(value as u8);
    }

    /// Writes a number in zigzag encoding.
    pub(crate) fn varint(&mut self, value: i64) {
        self.unsigned_varint(zigzag(value));
    }

    /// Writes a key or a value of a record, which may be null.
    pub(crate) fn varint_bytes(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => {
                self.varint(bytes.len() as i64);
                self.raw(bytes);
            }
            None => self.varint(NULL_LENGTH),
        }
    }
}

/// Interleaves positive and negative numbers, so that a small negative one has a short varint.
const fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)).cast_unsigned()
}

/// Returns the size of [`Writer::varint`].
pub(crate) const fn varint_len(value: i64) -> usize {
    (zigzag(value) | 1).ilog2() as usize / 7 + 1
}

/// Returns the size of [`Writer::varint_bytes`].
pub(crate) const fn varint_bytes_len(bytes: Option<&[u8]>) -> usize {
    match bytes {
        Some(bytes) => varint_len(bytes.len() as i64) + bytes.len(),
        None => varint_len(NULL_LENGTH),
    }
}
