//! State machine commands: the payloads of log entries.
//!
//! The primary evaluates everything that depends on time or current state (conditions, expiry,
//! duplicate requests) before it logs an entry, so applying an entry is deterministic.
//!
//! Every key starts with a byte for its [`Space`]. An idempotency key is an ordinary record in its
//! own space: it is replicated, digested, snapshotted and expired like a user's key.

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::digest::Sum;
pub use crate::record::Record;
use crate::{Index, Position};

/// A key namespace, stored as the key's first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Space {
    /// The group's slot table (see [`crate::slots`]). It never migrates to another group.
    Slots = b'h',
    /// Idempotency keys. The value starts with a fingerprint of the request, and the version is the
    /// request's result.
    Request = b'i',
    /// User keys.
    User = b'k',
}

impl Space {
    /// Returns the stored key for `name` in this namespace.
    #[must_use]
    pub fn key(self, name: &[u8]) -> Bytes {
        let mut key = BytesMut::with_capacity(1 + name.len());
        key.put_u8(self as u8);
        key.put_slice(name);
        key.freeze()
    }
}

/// The payload of a log entry. Add variants and fields only at the end: postcard encodes them by
/// position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// The first entry of a history. The nonce makes all its hashes unique, so that a primary that
    /// lost its disk is not mistaken for its previous incarnation.
    Found {
        /// A random number supplied by the caller.
        nonce: u128,
    },
    /// The no-op that starts every later epoch. Committing it commits all earlier entries.
    Begin,
    /// An atomic batch of changes.
    Write {
        /// Applied in order, so the last change to a key wins.
        changes: Vec<Change>,
    },
    /// Removes keys that the primary found expired.
    Expire {
        /// The keys, with their namespace prefix.
        keys: Vec<Bytes>,
    },
    /// The primary's state digest, for replicas to compare with their own.
    Digest {
        /// The index at which the digest was taken.
        at: Index,
        /// The digest.
        root: Sum,
    },
    /// Imports or removes records during a slot migration. It is not a user-visible change: the
    /// group that made the original writes has already published them to its change feed.
    Move {
        /// Applied in order. Records keep their original versions.
        records: Vec<Mutation>,
    },
}

/// A change to one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Sets the key.
    Put {
        /// The key, with its namespace prefix.
        key: Bytes,
        /// The opaque value.
        value: Bytes,
        /// The media type returned to readers.
        content_type: Option<String>,
        /// Expiry as Unix time in milliseconds.
        expires_at_ms: Option<u64>,
    },
    /// Removes the key.
    Delete {
        /// The key, with its namespace prefix.
        key: Bytes,
    },
}

impl Change {
    /// Returns the size of key and value in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        match self {
            Self::Put { key, value, .. } => key.len() + value.len(),
            Self::Delete { key } => key.len(),
        }
    }
}

/// A key with its new record, or `None` if the key is removed.
pub type Mutation = (Bytes, Option<Record>);

/// Error for a log entry that this version cannot decode.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot decode the log entry at {at} (format {format}); it is corrupt or was written by a newer version"
)]
pub struct UnknownCommand {
    at: Position,
    format: u8,
    #[source]
    source: Option<postcard::Error>,
}

/// Format version: the first byte of every encoded command.
const FORMAT: u8 = 1;

impl Command {
    /// Encodes the command for the log.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut encoded = Vec::with_capacity(1 + self.size_hint());
        encoded.push(FORMAT);
        postcard::to_extend(self, encoded).expect("a command is always serializable").into()
    }

    /// Estimates the encoded size, to avoid reallocating the buffer.
    fn size_hint(&self) -> usize {
        /// Enough for the lengths, expiry and content type of most changes.
        const OVERHEAD: usize = 48;
        match self {
            Self::Found { .. } | Self::Begin | Self::Digest { .. } => OVERHEAD,
            Self::Write { changes } => changes.iter().map(|change| OVERHEAD + change.size()).sum(),
            Self::Expire { keys } => keys.iter().map(|key| OVERHEAD + key.len()).sum(),
            Self::Move { records } => {
                let size = |record: &Option<Record>| {
                    record.as_ref().map_or(0, |record| OVERHEAD + record.value.len())
                };
                records.iter().map(|(key, record)| OVERHEAD + key.len() + size(record)).sum()
            }
        }
    }

    /// Decodes the command of the entry at `at`.
    pub fn decode(at: Position, bytes: &[u8]) -> Result<Self, UnknownCommand> {
        let unknown = |format, source| UnknownCommand { at, format, source };
        match bytes {
            [] => Err(unknown(0, None)),
            [FORMAT, rest @ ..] => {
                postcard::from_bytes(rest).map_err(|error| unknown(FORMAT, Some(error)))
            }
            [format, ..] => Err(unknown(*format, None)),
        }
    }

    /// Returns true if the command is allowed on a full disk, because it reclaims space or starts
    /// an epoch.
    #[must_use]
    pub fn is_freeing(&self) -> bool {
        let deletes = |change: &Change| match change {
            Change::Delete { .. } => true,
            // A delete may carry an idempotency key.
            Change::Put { key, .. } => key.first() == Some(&(Space::Request as u8)),
        };
        match self {
            Self::Found { .. } | Self::Begin | Self::Expire { .. } => true,
            Self::Write { changes } => changes.iter().all(deletes),
            Self::Move { records } => records.iter().all(|(_, record)| record.is_none()),
            Self::Digest { .. } => false,
        }
    }

    /// Returns the mutations that the command makes as the entry at `at`, in order.
    #[must_use]
    pub fn mutations(self, at: Position) -> Vec<Mutation> {
        match self {
            Self::Found { .. } | Self::Begin | Self::Digest { .. } => Vec::new(),
            Self::Expire { keys } => keys.into_iter().map(|key| (key, None)).collect(),
            Self::Move { records } => records,
            Self::Write { changes } => changes
                .into_iter()
                .map(|change| match change {
                    Change::Delete { key } => (key, None),
                    Change::Put { key, value, content_type, expires_at_ms } => {
                        (key, Some(Record { version: at, expires_at_ms, content_type, value }))
                    }
                })
                .collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_round_trips() {
        let put = Change::Put {
            key: Space::User.key(b"\xff/a"),
            value: Bytes::from_static(b"\0"),
            content_type: Some("text/plain".into()),
            expires_at_ms: Some(5),
        };
        let delete = Change::Delete { key: Space::User.key(b"b") };
        let command = Command::Write { changes: vec![put, delete] };
        let at = Position::default();
        assert_eq!(Command::decode(at, &command.encode()).unwrap(), command);
    }

    #[test]
    fn garbage_and_newer_formats_are_rejected() {
        let at = Position::default();
        for bytes in [&b""[..], b"\x02\x01", b"\x01\xee", b"\x01"] {
            assert!(Command::decode(at, bytes).is_err(), "{bytes:?}");
        }
    }

    #[test]
    fn record_expires_exactly_at_deadline() {
        let mut record = Record {
            version: Position::default(),
            expires_at_ms: Some(10),
            content_type: None,
            value: Bytes::new(),
        };
        assert!(record.is_live(9) && !record.is_live(10));
        record.expires_at_ms = None;
        assert!(record.is_live(u64::MAX));
    }
}
