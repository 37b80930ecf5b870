//! The replication wire protocol. A frame is a length (4 bytes, little endian) followed by a
//! postcard message. Add variants and fields only at the end.
//!
//! Frames have no checksum: the replica verifies each entry's chained hash, and a snapshot ends
//! with the digest of its records.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::ack::Confirmed;
use crate::command::Record;
use crate::digest::Sum;
use crate::handshake::{Hello, Plan, Refusal};
use crate::{Entry, Epoch, Epochs, Hash, Head, Index};

/// Maximum frame size. The largest command, a batch, is well below it.
pub const FRAME_MAX: usize = 32 * 1024 * 1024;

/// A message from the primary to a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromPrimary {
    /// Rejects the replica and ends the connection.
    Refused(Refusal),
    /// Requests the replica's hash at an index.
    Compare {
        /// The index, at most the replica's head.
        index: Index,
    },
    /// Completes the handshake.
    Welcome {
        /// The primary's epoch.
        epoch: Epoch,
        /// The way in which the replica catches up.
        plan: Plan,
        /// The last common entry, or the last entry that the snapshot covers.
        at: Head,
    },
    /// The next log entries.
    Entries {
        /// The primary's epoch.
        epoch: Epoch,
        /// Consecutive entries of this or earlier epochs.
        entries: Vec<Entry>,
        /// The primary's commit index.
        commit: Index,
        /// See [`Stamp`].
        stamp: Stamp,
    },
    /// Sent at least once per heartbeat interval when there are no new entries.
    Heartbeat {
        /// The primary's epoch.
        epoch: Epoch,
        /// The primary's commit index.
        commit: Index,
        /// See [`Stamp`].
        stamp: Stamp,
    },
    /// Part of a snapshot, in key order.
    Records {
        /// The records. Keys include their namespace prefix.
        records: Vec<(Bytes, Record)>,
    },
    /// The snapshot is complete.
    SnapshotEnd {
        /// The digest of all records.
        root: Sum,
        /// The hash of the history's first entry.
        birth: Option<Hash>,
        /// The epoch boundaries of the history.
        epochs: Epochs,
    },
    /// Sent in reply to [`FromReplica::Follow`] by a member that relays the log. Later stamps are
    /// only as fresh as that member's state.
    Relayed {
        /// The primary's name.
        primary: String,
        /// The sender's estimate of the primary's clock, as Unix time in milliseconds.
        now_ms: u64,
    },
    /// A leadership check. The replica replies with [`FromReplica::Follows`].
    Question {
        /// The primary's epoch.
        epoch: Epoch,
        /// The round number, which increases with each check.
        round: u64,
    },
}

/// The primary's last index at a point in time, used to measure lag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// The last index.
    pub last: Index,
    /// The primary's clock, as Unix time in milliseconds.
    pub now_ms: u64,
}

/// A message from a replica to the primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromReplica {
    /// Starts the handshake.
    Hello(Hello),
    /// Reply to [`FromPrimary::Compare`].
    Compared {
        /// The hash at the requested index, or `None` if the entry is compacted.
        hash: Option<Hash>,
    },
    /// The replica's progress, sent immediately after every change.
    Report {
        /// The last entry received.
        received: Index,
        /// The last entry on disk.
        durable: Index,
        /// The last entry applied to the engine.
        applied: Index,
    },
    /// Replaces `Hello` for a non-member that receives only committed entries, which any member can
    /// serve. Its reports count towards no acknowledgement level.
    Follow(Hello),
    /// Reply to a leadership check: the replica still followed the primary when the check arrived.
    Follows {
        /// The round of the check.
        round: u64,
    },
}

impl FromReplica {
    /// Builds a progress report.
    #[must_use]
    pub const fn report(confirmed: Confirmed, applied: Index) -> Self {
        Self::Report { received: confirmed.received, durable: confirmed.durable, applied }
    }
}

/// Error for a frame that violates the protocol.
#[derive(Debug, thiserror::Error)]
pub enum InvalidFrame {
    /// The frame exceeds [`FRAME_MAX`].
    #[error("a peer frame of {0} bytes exceeds the limit of 32 MiB")]
    TooLong(usize),
    /// The frame is not a valid message.
    #[error("a peer frame is not a valid replication message")]
    Malformed(#[source] postcard::Error),
}

const LENGTH_BYTES: usize = size_of::<u32>();

/// Encodes a message as one frame.
pub fn encode(message: &impl Serialize) -> Bytes {
    encode_large(message, 0)
}

/// Like [`encode`], but preallocates `bytes` for a large message.
pub fn encode_large(message: &impl Serialize, bytes: usize) -> Bytes {
    let mut frame = Vec::with_capacity(LENGTH_BYTES + bytes);
    frame.resize(LENGTH_BYTES, 0);
    let body = postcard::to_extend(message, frame).expect("a peer message is always serializable");
    let mut frame = BytesMut::from(Bytes::from(body));
    let length =
        u32::try_from(frame.len() - LENGTH_BYTES).expect("senders limit the size of their batches");
    (&mut frame[..LENGTH_BYTES]).put_u32_le(length);
    frame.freeze()
}

/// Removes and decodes the first frame of `buffer`. Returns `None` if it is incomplete.
pub fn decode<M: DeserializeOwned>(buffer: &mut BytesMut) -> Result<Option<M>, InvalidFrame> {
    let Some(length) = buffer.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
    let length = u32::from_le_bytes(*length) as usize;
    if length > FRAME_MAX {
        return Err(InvalidFrame::TooLong(length));
    }
    if buffer.len() < LENGTH_BYTES + length {
        buffer.reserve(LENGTH_BYTES + length - buffer.len());
        return Ok(None);
    }
    buffer.advance(LENGTH_BYTES);
    postcard::from_bytes(&buffer.split_to(length)).map(Some).map_err(InvalidFrame::Malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(index: u64) -> FromReplica {
        let index = Index(index);
        FromReplica::Report { received: index, durable: index, applied: index }
    }

    #[test]
    fn frames_decode_from_single_byte_reads() {
        let sent = [report(1), report(300), report(70_000)];
        let bytes: Vec<u8> = sent.iter().flat_map(encode).collect();
        let mut buffer = BytesMut::new();
        let mut received = Vec::new();
        for byte in bytes {
            buffer.put_u8(byte);
            while let Some(message) = decode::<FromReplica>(&mut buffer).unwrap() {
                received.push(message);
            }
        }
        assert_eq!(received, sent);
    }

    #[test]
    fn oversized_frame_is_rejected_before_buffering() {
        let mut buffer = BytesMut::from(&u32::MAX.to_le_bytes()[..]);
        assert!(matches!(decode::<FromReplica>(&mut buffer), Err(InvalidFrame::TooLong(_))));
    }

    #[test]
    fn malformed_frame_is_rejected() {
        let mut buffer = BytesMut::from(&[1, 0, 0, 0, 0xee][..]);
        assert!(matches!(decode::<FromReplica>(&mut buffer), Err(InvalidFrame::Malformed(_))));
    }
}
