//! The types of fields that have no counterpart in the standard library.

use std::fmt;

use bytes::Bytes;

use crate::{Error, ErrorCode};

/// The ID of a topic or of a log directory.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Uuid(pub(super) u128);

impl Uuid {
    /// Stands for an absent ID.
    pub const ZERO: Self = Self(0);

    #[must_use]
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(u128::from_be_bytes(bytes))
    }

    #[must_use]
    pub const fn to_bytes(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }
}

impl fmt::Debug for Uuid {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:032x}", self.0)
    }
}

/// A floating-point number. It is compared by its bits, so that messages can implement `Eq`.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Float64(pub(super) u64);

impl From<f64> for Float64 {
    fn from(number: f64) -> Self {
        Self(number.to_bits())
    }
}

impl From<Float64> for f64 {
    fn from(number: Float64) -> Self {
        Self::from_bits(number.0)
    }
}

impl fmt::Debug for Float64 {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        f64::from(*self).fmt(formatter)
    }
}

/// The `error_code` of a response: success, an [`ErrorCode`], or a code that this crate does not name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResponseCode(pub(super) i16);

impl ResponseCode {
    /// Success.
    pub const NONE: Self = Self(0);

    /// Returns the code that reports `result`.
    #[must_use]
    pub fn of<T>(result: &Result<T, Error>) -> Self {
        match result {
            Ok(_) => Self::NONE,
            Err(error) => error.code.into(),
        }
    }

    #[must_use]
    pub const fn number(self) -> i16 {
        self.0
    }
}

impl From<ErrorCode> for ResponseCode {
    fn from(code: ErrorCode) -> Self {
        Self(code as i16)
    }
}

impl PartialEq<ErrorCode> for ResponseCode {
    fn eq(&self, code: &ErrorCode) -> bool {
        *self == Self::from(*code)
    }
}

/// A tagged field in its encoded form.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TaggedField {
    pub tag: u32,
    pub data: Bytes,
}

impl TaggedField {
    #[must_use]
    pub const fn new(tag: u32, data: Bytes) -> Self {
        Self { tag, data }
    }
}

/// Record batches, which the codec never copies.
///
/// Decoded records are a slice of their frame, and keep all of it in memory. Records to encode can
/// consist of several chunks, each of which becomes a part of the frame.
#[derive(Clone, Debug, Default)]
pub struct Records {
    /// It is apart from the others, so that a single chunk needs no allocation.
    first: Bytes,
    later: Vec<Bytes>,
}

impl Records {
    /// Appends whole batches.
    pub fn push(&mut self, chunk: Bytes) {
        if self.first.is_empty() {
            self.first = chunk;
        } else {
            self.later.push(chunk);
        }
    }

    /// The size in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.chunks().map(Bytes::len).sum()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.first.is_empty()
    }

    /// Returns the batches in one buffer. That copies them only if there are several chunks.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        if self.later.is_empty() {
            return self.first;
        }
        self.bytes().collect()
    }

    pub(super) fn chunks(&self) -> impl Iterator<Item = &Bytes> {
        std::iter::once(&self.first).chain(&self.later).filter(|chunk| !chunk.is_empty())
    }

    fn bytes(&self) -> impl Iterator<Item = u8> {
        self.chunks().flatten().copied()
    }
}

impl From<Bytes> for Records {
    fn from(first: Bytes) -> Self {
        Self { first, later: Vec::new() }
    }
}

/// The division into chunks does not matter.
impl PartialEq for Records {
    fn eq(&self, other: &Self) -> bool {
        self.bytes().eq(other.bytes())
    }
}

impl Eq for Records {}
