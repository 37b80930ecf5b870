//! The data types of fields (section 4.2.5 of the specification).

use bytes::{BufMut, Bytes};

use crate::exception::{Exception, ReplyCode};
use crate::short_string::{ShortString, truncate};

/// A growable buffer for encoded frames, such as `BytesMut` or `Vec<u8>`.
pub trait Output: BufMut + AsMut<[u8]> {}

impl<T: BufMut + AsMut<[u8]>> Output for T {}

/// The reason why a field cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Malformed {
    Truncated,
    TrailingBytes,
    NotUtf8,
    UnknownType(u8),
    NestedDeeperThan(usize),
}

impl Malformed {
    /// Returns the exception for this error in `field` of `subject`.
    #[cold]
    pub(crate) fn at(self, subject: &str, field: &str) -> Exception {
        let (code, reason) = match self {
            Self::Truncated => (ReplyCode::FrameError, "is truncated".to_owned()),
            Self::TrailingBytes => (ReplyCode::FrameError, "is followed by extra bytes".to_owned()),
            Self::NotUtf8 => (ReplyCode::FrameError, "is not UTF-8".to_owned()),
            Self::UnknownType(tag) => {
                let reason = format!("has a value of the unknown type '{}'", tag.escape_ascii());
                (ReplyCode::SyntaxError, reason)
            }
            Self::NestedDeeperThan(limit) => {
                (ReplyCode::SyntaxError, format!("nests more than {limit} tables and arrays"))
            }
        };
        Exception::new(code, format!("cannot decode {subject}: {field} {reason}"))
    }
}

/// A cursor over received bytes.
#[derive(Debug)]
pub(crate) struct Reader<'a> {
    source: &'a Bytes,
    rest: &'a [u8],
    /// The unread bits of the current octet. Consecutive bit fields share one, and no method has more
    /// than eight.
    bits: Option<u8>,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(source: &'a Bytes) -> Self {
        Self { source, rest: source, bits: None }
    }

    /// Returns a reader of `part`, which this reader has returned.
    pub(crate) const fn nested(&self, part: &'a [u8]) -> Self {
        Self { source: self.source, rest: part, bits: None }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub(crate) const fn finish(&self) -> Result<(), Malformed> {
        if self.is_empty() { Ok(()) } else { Err(Malformed::TrailingBytes) }
    }

    pub(crate) fn take(&mut self, length: usize) -> Result<&'a [u8], Malformed> {
        self.bits = None;
        self.rest.split_off(..length).ok_or(Malformed::Truncated)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        self.take(N)?.try_into().map_err(|_| Malformed::Truncated)
    }

    /// Reads bytes that follow an 8-bit length.
    pub(crate) fn short(&mut self) -> Result<&'a [u8], Malformed> {
        let length = u8::read(self)?;
        self.take(length.into())
    }

    /// Reads bytes that follow a 32-bit length.
    pub(crate) fn long(&mut self) -> Result<&'a [u8], Malformed> {
        let length = usize::try_from(u32::read(self)?).map_err(|_| Malformed::Truncated)?;
        self.take(length)
    }

    /// Returns `part`, which this reader has returned, without copying it.
    pub(crate) fn share(&self, part: &[u8]) -> Bytes {
        self.source.slice_ref(part)
    }
}

/// Appends fields to an [`Output`].
#[derive(Debug)]
pub(crate) struct Writer<'a, O> {
    out: &'a mut O,
    /// The number of bit fields in the last octet.
    bits: u8,
}

impl<'a, O: Output> Writer<'a, O> {
    pub(crate) const fn new(out: &'a mut O) -> Self {
        Self { out, bits: 0 }
    }

    pub(crate) fn put(&mut self, bytes: &[u8]) {
        self.bits = 0;
        self.out.put_slice(bytes);
    }

    pub(crate) fn short(&mut self, bytes: &[u8]) {
        self.put(&[u8::try_from(bytes.len()).expect("a short string has at most 255 bytes")]);
        self.put(bytes);
    }

    pub(crate) fn long(&mut self, bytes: &[u8]) {
        self.put(&length_prefix(bytes.len()));
        self.put(bytes);
    }
}

/// Encodes the length of a frame, a table or a long string.
pub(crate) fn length_prefix(length: usize) -> [u8; 4] {
    u32::try_from(length).expect("a frame is smaller than 4 GiB").to_be_bytes()
}

/// A type that a field of a method or a property can have.
pub(crate) trait Field: Sized {
    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed>;
    fn write(&self, writer: &mut Writer<'_, impl Output>);
}

macro_rules! big_endian_fields {
    ($($number:ty),*) => {$(
        impl Field for $number {
            fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
                reader.array().map(Self::from_be_bytes)
            }

            fn write(&self, writer: &mut Writer<'_, impl Output>) {
                writer.put(&self.to_be_bytes());
            }
        }
    )*};
}

big_endian_fields!(u8, u16, u32, u64, i8, i16, i32, i64, f32, f64);

/// A bit field.
impl Field for bool {
    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let bits = match reader.bits {
            Some(bits) => bits,
            None => u8::read(reader)?,
        };
        reader.bits = Some(bits >> 1);
        Ok(bits & 1 == 1)
    }

    fn write(&self, writer: &mut Writer<'_, impl Output>) {
        if writer.bits == 0 {
            writer.out.put_u8(0);
        }
        if let Some(octet) = writer.out.as_mut().last_mut() {
            *octet |= u8::from(*self) << writer.bits;
        }
        writer.bits += 1;
    }
}

/// A short string that must be UTF-8. The encoder truncates it, because a reply text that quotes a
/// name can exceed 255 bytes.
impl Field for String {
    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        str::from_utf8(reader.short()?).map(str::to_owned).map_err(|_| Malformed::NotUtf8)
    }

    fn write(&self, writer: &mut Writer<'_, impl Output>) {
        writer.short(truncate(self).as_bytes());
    }
}

impl Field for ShortString {
    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let bytes = reader.short()?;
        Ok(Self(reader.share(bytes)))
    }

    fn write(&self, writer: &mut Writer<'_, impl Output>) {
        writer.short(self.as_bytes());
    }
}

/// A long string.
impl Field for Bytes {
    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let bytes = reader.long()?;
        Ok(reader.share(bytes))
    }

    fn write(&self, writer: &mut Writer<'_, impl Output>) {
        writer.long(self);
    }
}
