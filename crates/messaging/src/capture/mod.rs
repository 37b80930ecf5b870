//! Captures: the live subjects whose messages a topic or queue stores.
//!
//! The [`CaptureTable`] is part of the [catalog](crate::catalog). Each broker derives a
//! [`CaptureIndex`] from it, and matches the messages of its own publishers.
//!
//! **Invariant:** the destination of a capture exists. The entry that deletes a topic or queue also
//! removes its capture.
//!
//! **Invariant:** no capture matches a reserved subject. A capture of `>` therefore
//! neither stores the replies of other clients nor responds to the API calls of JetStream clients.

mod index;

use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::entry_tag::EntryTag;
use crate::ids::{Millis, Name};
use crate::live::{check_pattern, is_inbox};

pub use index::CaptureIndex;

/// The entry and snapshot version that introduced captures.
pub const VERSION: u8 = 13;
/// Maximum number of patterns in one capture.
pub const MAX_CAPTURE_PATTERNS: usize = 64;
/// Maximum length of a pattern of a capture, in bytes.
pub const MAX_CAPTURE_PATTERN_BYTES: usize = 256;
/// Maximum number of patterns in all captures together.
pub const MAX_CAPTURED_PATTERNS: usize = 10_000;

/// Identifies a [`CaptureCommand`] in the catalog's log.
pub(crate) const TAG: EntryTag = EntryTag { tag: 110, version: VERSION };

/// The topic or queue of a capture. The order of the variants is part of the log format.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum CaptureTarget {
    Topic(Name),
    Queue(Name),
}

impl CaptureTarget {
    #[must_use]
    pub const fn name(&self) -> &Name {
        match self {
            Self::Topic(name) | Self::Queue(name) => name,
        }
    }

    /// Returns `topic` or `queue`.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Topic(_) => "topic",
            Self::Queue(_) => "queue",
        }
    }
}

impl std::fmt::Display for CaptureTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} `{}`", self.kind(), self.name())
    }
}

/// The settings of one capture. The order of the fields is part of the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Capture {
    /// Distinct patterns, in the order in which the user has listed them.
    pub patterns: Vec<String>,
    /// True if the broker responds to a request once its message is stored.
    pub acknowledge: bool,
}

/// The reason that a list of patterns is not a [`Capture`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidCapture {
    #[error(
        "subjects must have 1 to {MAX_CAPTURE_PATTERNS} patterns; to stop a capture, delete it"
    )]
    PatternCount,
    #[error("a pattern in subjects exceeds {MAX_CAPTURE_PATTERN_BYTES} bytes")]
    TooLong,
    #[error("subjects has the invalid pattern {pattern:?}: {reason}")]
    Pattern { pattern: String, reason: String },
    #[error(
        "subjects has the pattern {0:?}, but inboxes and subjects that start with `$` cannot be \
         captured"
    )]
    Reserved(String),
}

impl Capture {
    /// Validates the patterns, and drops the repeated ones.
    pub fn new(patterns: Vec<String>, acknowledge: bool) -> Result<Self, InvalidCapture> {
        if patterns.is_empty() || patterns.len() > MAX_CAPTURE_PATTERNS {
            return Err(InvalidCapture::PatternCount);
        }
        let mut distinct = Vec::with_capacity(patterns.len());
        for pattern in patterns {
            if pattern.len() > MAX_CAPTURE_PATTERN_BYTES {
                return Err(InvalidCapture::TooLong);
            }
            if let Err(error) = check_pattern(pattern.as_bytes()) {
                return Err(InvalidCapture::Pattern { pattern, reason: error.to_string() });
            }
            if is_reserved(pattern.as_bytes()) {
                return Err(InvalidCapture::Reserved(pattern));
            }
            if !distinct.contains(&pattern) {
                distinct.push(pattern);
            }
        }
        Ok(Self { patterns: distinct, acknowledge })
    }
}

/// Returns true for an inbox, and for the subjects of protocols on top of NATS, such as `$JS.API.INFO`
/// and `$SRV.PING`.
fn is_reserved(subject: &[u8]) -> bool {
    subject.starts_with(b"$") || is_inbox(subject)
}

/// All captures. Clones share their memory.
pub type CaptureTable = OrdMap<CaptureTarget, Arc<Capture>>;

/// A change of the captures. The order of the variants is part of the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum CaptureCommand {
    /// Creates or replaces the capture of a topic or queue.
    Put { target: CaptureTarget, capture: Capture },
    /// Removes a capture. It is no error if the topic or queue has none.
    Delete { target: CaptureTarget },
}

impl CaptureCommand {
    /// Encodes the log entry.
    #[must_use]
    pub fn payload(&self, stamp: Millis) -> Bytes {
        TAG.encode(stamp, self, &[])
    }

    #[must_use]
    pub const fn target(&self) -> &CaptureTarget {
        match self {
            Self::Put { target, .. } | Self::Delete { target } => target,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn capture(patterns: &[&str]) -> Result<Capture, InvalidCapture> {
        Capture::new(patterns.iter().map(|pattern| (*pattern).to_owned()).collect(), true)
    }

    #[test]
    fn repeated_patterns_are_dropped() {
        assert_eq!(capture(&["b.>", "ä", "b.>"]).unwrap().patterns, ["b.>", "ä"]);
    }

    #[test]
    fn invalid_and_reserved_patterns_are_rejected() {
        assert_eq!(capture(&[]), Err(InvalidCapture::PatternCount));
        assert_eq!(capture(&["a"; MAX_CAPTURE_PATTERNS + 1]), Err(InvalidCapture::PatternCount));
        assert_eq!(capture(&[&"a".repeat(257)]), Err(InvalidCapture::TooLong));
        for pattern in ["", "a..b", "a.>.b", "a b"] {
            assert!(
                matches!(capture(&[pattern]), Err(InvalidCapture::Pattern { .. })),
                "{pattern}"
            );
        }
        for pattern in ["_INBOX.>", "_INBOX.abc.*", "$JS.API.>", "$SRV.PING"] {
            assert_eq!(capture(&[pattern]), Err(InvalidCapture::Reserved(pattern.to_owned())));
        }
    }
}
