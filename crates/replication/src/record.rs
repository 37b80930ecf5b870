//! The stored form of a value.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::Position;

/// A value with its metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Position of the entry that wrote the value.
    pub version: Position,
    /// Expiry as Unix time in milliseconds.
    pub expires_at_ms: Option<u64>,
    /// The media type returned to readers.
    pub content_type: Option<String>,
    /// The opaque value.
    pub value: Bytes,
}

impl Record {
    /// Returns true if the record is visible to readers at `now_ms`. An expired record stays in the
    /// state until the primary logs its expiry, so that digests do not depend on any clock.
    #[must_use]
    pub fn is_live(&self, now_ms: u64) -> bool {
        self.expires_at_ms.is_none_or(|at| now_ms < at)
    }
}
