//! Short strings that need not be UTF-8.

use std::fmt;

use bytes::Bytes;

/// Up to 255 bytes: a property or the name of a table field. Clients usually send UTF-8, but some put
/// binary ids into properties. The conversions from text truncate at a character boundary.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct ShortString(pub(crate) Bytes);

impl ShortString {
    /// The maximum length.
    pub const MAX_BYTES: usize = 255;

    /// Returns `None` if there are more than [`Self::MAX_BYTES`].
    pub fn new(bytes: impl Into<Bytes>) -> Option<Self> {
        let bytes = bytes.into();
        (bytes.len() <= Self::MAX_BYTES).then_some(Self(bytes))
    }

    /// Returns the bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns `None` if the bytes are not UTF-8.
    #[must_use]
    pub fn as_str(&self) -> Option<&str> {
        str::from_utf8(&self.0).ok()
    }
}

/// Returns the longest prefix of `text` that fits into a short string.
pub(crate) fn truncate(text: &str) -> &str {
    &text[..text.floor_char_boundary(ShortString::MAX_BYTES)]
}

impl From<&str> for ShortString {
    fn from(text: &str) -> Self {
        Self(Bytes::copy_from_slice(truncate(text).as_bytes()))
    }
}

impl From<String> for ShortString {
    fn from(mut text: String) -> Self {
        text.truncate(truncate(&text).len());
        Self(text.into())
    }
}

impl PartialEq<&str> for ShortString {
    fn eq(&self, other: &&str) -> bool {
        self.0 == other.as_bytes()
    }
}

impl fmt::Debug for ShortString {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "\"{}\"", self.0.escape_ascii())
    }
}

/// Replaces bytes that are not UTF-8.
impl fmt::Display for ShortString {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&String::from_utf8_lossy(&self.0))
    }
}
