//! A write: what is asked, and how it ends.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use replication::command::Change;
use replication::slots::{self, Slot};
use replication::{AckLevel, Epoch, Index, Position};
use tokio::sync::oneshot;

/// Changes that happen together, if all conditions hold. Keys are with their space.
#[derive(Clone, Debug)]
pub(crate) struct Write {
    pub(crate) compares: Vec<(Bytes, Condition)>,
    pub(crate) changes: Vec<Change>,
    pub(crate) request: Option<Request>,
    pub(crate) ack: AckLevel,
    /// With several groups: the slot of all its keys.
    pub(crate) slot: Option<Slot>,
}

/// What must be true of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    /// It exists, with one of these versions.
    AnyOf(Vec<Position>),
    /// It exists with none of these versions, or not at all.
    NoneOf(Vec<Position>),
    Exists,
    Absent,
}

impl Condition {
    /// Whether it holds for a key of this version.
    pub(crate) fn holds(&self, version: Option<Position>) -> bool {
        match (self, version) {
            (Self::AnyOf(versions), Some(version)) => versions.contains(&version),
            (Self::NoneOf(versions), Some(version)) => !versions.contains(&version),
            (Self::Exists, version) => version.is_some(),
            (Self::Absent, version) => version.is_none(),
            (Self::AnyOf(_), None) => false,
            (Self::NoneOf(_), None) => true,
        }
    }
}

/// A request that may be repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Request {
    /// The `Idempotency-Key`, with its space.
    pub(crate) key: Bytes,
    /// A hash of what was asked, to tell a repeat from a mistake.
    pub(crate) fingerprint: u128,
}

/// Accepted by the primary; now others have to confirm it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Accepted {
    /// Where it stands, or what it waits for.
    pub(crate) position: Position,
    pub(crate) outcome: Outcome,
}

/// The owner's way back to a writer, who is woken once: when the level is reached, or when there is
/// nothing to wait for.
pub(crate) struct Writer {
    /// For a writer who gives up waiting.
    pub(crate) accepted: Arc<OnceLock<Accepted>>,
    pub(crate) reply: oneshot::Sender<Result<Acked, WriteError>>,
}

/// What a [`Writer`] tells.
pub(crate) struct Answer {
    pub(crate) accepted: Arc<OnceLock<Accepted>>,
    pub(crate) acked: oneshot::Receiver<Result<Acked, WriteError>>,
}

impl Writer {
    pub(crate) fn new() -> (Self, Answer) {
        let (accepted, (reply, acked)) = (Arc::default(), oneshot::channel());
        (Self { accepted: Arc::clone(&accepted), reply }, Answer { accepted, acked })
    }
}

/// What is answered once the level is reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Written {
        replayed: bool,
    },
    /// A repeat of a write that another group carried out before the key came here.
    Moved {
        first: Position,
    },
    /// Nothing was written, because of a key that is as committed as the level asks.
    Failed {
        key: Bytes,
        version: Option<Position>,
    },
}

/// How the wait for others ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Acked {
    By(u32),
    /// A newer primary took over.
    Lost,
    /// The log had no room: nothing happened.
    Refused(Refusal),
}

/// Why the log took nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    QueueFull,
    DiskFull,
}

/// A write was not carried out, or nobody knows.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WriteError {
    /// Somebody else is.
    #[error("this node is not the primary and does not know the current primary; retry shortly")]
    NoPrimary,
    /// The node is starting.
    #[error("the primary is starting; retry shortly")]
    NotOpen,
    /// Nothing happened, and the next primary is about to begin.
    #[error("a switchover to another primary is in progress; retry shortly")]
    HandingOver,
    /// Nothing happened: conditions and repeats are judged by what is stored.
    #[error(
        "the primary is quarantined while its state is rebuilt; retry shortly, and see GET \
         /v1/replication"
    )]
    Doubtful,
    /// There is no other member, and the log does not go back to the beginning.
    #[error(
        "part of this node's stored state is corrupt, and no other node has a copy. Keep the \
         data directory, save the keys that are still readable, and restore a backup into a new \
         directory"
    )]
    Damaged,
    #[error("a newer primary has taken over in epoch {by}; retry on another node")]
    Fenced { by: Epoch },
    #[error("too many writes are queued on this node; reduce the request rate and retry")]
    Overloaded,
    #[error(
        "{bytes} bytes of writes are waiting for a quorum or the storage engine, which reaches \
         store.max_tail_bytes; check the replicas with GET /v1/replication"
    )]
    TailFull { bytes: usize },
    #[error("the disk is full; delete keys or add free space, then retry in a few seconds")]
    DiskFull,
    #[error(
        "the condition on key `{}` failed; read the key again and retry with its current version",
        String::from_utf8_lossy(key.get(1..).unwrap_or_default())
    )]
    Precondition { key: Bytes, version: Option<Position> },
    #[error(
        "this Idempotency-Key was already used for a different request; use a new key for each request"
    )]
    IdempotencyMismatch,
    #[error(
        "the write did not reach the requested ack level in time and may still take effect; \
         retry it with the same Idempotency-Key, or read the key"
    )]
    Indeterminate { position: Option<Position>, applied: bool, acked: u32 },
    #[error("the key's hash slot is moving to another group; retry shortly")]
    SlotMoving,
    #[error(transparent)]
    Slots(#[from] slots::Refused),
    #[error(transparent)]
    Engine(#[from] crate::store::engine::EngineError),
    #[error("the node is shutting down; retry on another node")]
    Stopped,
}

/// What a caller is told of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Written {
    pub(crate) position: Position,
    pub(crate) acked_by: u32,
    pub(crate) replayed: bool,
}

/// The fingerprint of a request: its parts, each with its length in front.
pub(crate) fn fingerprint<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> u128 {
    replication::history::fingerprint(parts)
}

/// The highest index that a write depends on.
pub(crate) fn latest(left: Index, right: Option<Position>) -> Index {
    right.map_or(left, |version| left.max(version.index))
}
