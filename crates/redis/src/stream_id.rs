//! The id of a stream entry.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::error::{Result, corrupt};

/// A time in Unix milliseconds and a sequence number. Its stored form has a fixed size, so that
/// replacing an id never makes a record grow on a full disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "[u8; 16]", into = "[u8; 16]")]
pub(crate) struct StreamId {
    pub(crate) ms: u64,
    pub(crate) sequence: u64,
}

impl StreamId {
    /// No entry has this id.
    pub(crate) const ZERO: Self = Self { ms: 0, sequence: 0 };
    pub(crate) const MAX: Self = Self { ms: u64::MAX, sequence: u64::MAX };
    /// Redis's limit on the text of an id.
    const MAX_TEXT_BYTES: usize = 127;

    /// Parses `MS-SEQUENCE`, or `MS`, which gets `default_sequence`.
    pub(crate) fn parse(text: &[u8], default_sequence: u64) -> Option<Self> {
        if text.len() > Self::MAX_TEXT_BYTES {
            return None;
        }
        let text = str::from_utf8(text).ok()?;
        let number = |digits: &str| digits.trim_ascii_start().parse().ok();
        Some(match text.split_once('-') {
            Some((ms, sequence)) => Self { ms: number(ms)?, sequence: number(sequence)? },
            None => Self { ms: number(text)?, sequence: default_sequence },
        })
    }

    pub(crate) fn next(self) -> Option<Self> {
        self.to_number().checked_add(1).map(Self::from_number)
    }

    pub(crate) fn previous(self) -> Option<Self> {
        self.to_number().checked_sub(1).map(Self::from_number)
    }

    /// Returns a key for a tree. Keys have the order of their ids.
    pub(crate) fn to_key(self) -> [u8; 16] {
        self.to_number().to_be_bytes()
    }

    /// Reads the id at the end of the key of a tree.
    pub(crate) fn from_key(key: &Bytes) -> Result<Self> {
        key.last_chunk().map(|id| Self::from(*id)).ok_or_else(corrupt)
    }

    fn to_number(self) -> u128 {
        (u128::from(self.ms) << u64::BITS) | u128::from(self.sequence)
    }

    const fn from_number(number: u128) -> Self {
        Self { ms: (number >> u64::BITS) as u64, sequence: number as u64 }
    }
}

impl From<[u8; 16]> for StreamId {
    fn from(key: [u8; 16]) -> Self {
        Self::from_number(u128::from_be_bytes(key))
    }
}

impl From<StreamId> for [u8; 16] {
    fn from(id: StreamId) -> Self {
        id.to_key()
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.sequence)
    }
}
