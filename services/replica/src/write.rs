//! A write, its path back to the client, and its outcomes.

use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use redis::Message;
use replication::command::{Change, Record};
use replication::slots::{self, Slot};
use replication::{AckLevel, Epoch, Position};
use tokio::sync::oneshot;

use crate::log::annotation::Deletion;
use crate::store::engine::EngineError;
use crate::view::{Page, Range};

/// Changes that are applied atomically if all conditions hold. Keys include their key space.
#[derive(Clone, Debug)]
pub(crate) struct Write {
    pub(crate) compares: Vec<(Bytes, Condition)>,
    pub(crate) action: Action,
    pub(crate) request: Option<IdempotentRequest>,
    pub(crate) ack: AckLevel,
    /// The hash slot of all its keys, in a sharded store.
    pub(crate) slot: Option<Slot>,
}

impl Write {
    pub(crate) fn may_span_entries(&self) -> bool {
        matches!(&self.action, Action::Run(procedure) if procedure.may_span_entries())
    }

    pub(crate) fn placement(&self) -> Placement {
        match &self.action {
            Action::Apply(_) | Action::Delete(..) => Placement::OwnEntry,
            Action::Run(procedure) => procedure.placement(),
        }
    }
}

/// The log entry that receives the changes of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Placement {
    /// The entry's position identifies the write.
    OwnEntry,
    /// The entry may also have the writes of other clients. The write must have no conditions and no
    /// idempotency key.
    SharedEntry,
}

/// The source of a write's changes.
#[derive(Clone, Debug)]
pub(crate) enum Action {
    /// Changes that do not depend on the current state.
    Apply(Vec<Change>),
    /// Like `Apply`, for one step of a deletion.
    Delete(Vec<Change>, DeletionStep),
    /// Changes that the primary computes.
    Run(Arc<dyn Procedure>),
}

/// A write's place in a deletion that takes several writes. Continuous backups report only the first.
#[derive(Clone, Debug)]
pub(crate) enum DeletionStep {
    First(Deletion),
    Later,
}

impl Action {
    /// Returns whether the action is known to add no data.
    pub(crate) fn only_deletes(&self) -> bool {
        match self {
            Self::Apply(changes) | Self::Delete(changes, _) => {
                changes.iter().all(|change| matches!(change, Change::Delete { .. }))
            }
            Self::Run(procedure) => procedure.only_deletes(),
        }
    }

    /// Returns the keys that the action may change.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let (changes, declared): (&[Change], &[Bytes]) = match self {
            Self::Apply(changes) | Self::Delete(changes, _) => (changes, &[]),
            Self::Run(procedure) => (&[], procedure.keys()),
        };
        let changed = changes.iter().map(|change| match change {
            Change::Put { key, .. } | Change::Delete { key } => key,
        });
        changed.chain(declared)
    }
}

/// A read-modify-write operation.
///
/// The primary runs it between two writes, against all appended entries, durable or not. Procedures
/// on one key therefore never conflict, and share an fsync. Only the effects are logged, as an
/// ordinary write. The reply, which may be a rejection, is withheld until the state that produced it
/// has reached the write's ack level.
pub(crate) trait Procedure: fmt::Debug + Send + Sync {
    /// Returns the operation's name for its span.
    fn name(&self) -> &'static str;

    /// Returns the keys that it accesses, which select the hash slot.
    fn keys(&self) -> &[Bytes];

    /// Returns whether it never adds data, and so need not wait for eviction.
    fn only_deletes(&self) -> bool {
        false
    }

    fn placement(&self) -> Placement {
        Placement::OwnEntry
    }

    /// Returns whether its effects may exceed one log entry. It then runs at the end of a pause.
    fn may_span_entries(&self) -> bool {
        false
    }

    /// Computes the effects. It blocks the driver, and by default they must fit in one log entry. It must
    /// fail if a read fails. After a miss, the driver runs it again.
    fn run(&self, state: &mut dyn State, now_ms: u64) -> Result<Effects, WriteError>;
}

/// The records that a [`Procedure`] reads. None of them has expired.
pub(crate) trait State {
    fn get(&mut self, key: &Bytes) -> Result<Option<Record>, EngineError>;

    /// Returns whether `key` has expired, and its removal is not logged yet. Only the driver knows.
    fn has_expired(&mut self, _key: &Bytes) -> Result<bool, EngineError> {
        Ok(false)
    }

    fn list(&mut self, range: &Range) -> Result<Page, EngineError>;

    /// Returns the position of the newest entry that reads see.
    fn position(&self) -> Position;

    /// Returns a counter that increases with each later put of `key`, and with each new epoch.
    fn count_puts(&mut self, key: &Bytes) -> Arc<AtomicU64>;

    /// Returns whether a blocking write waits for `key`.
    fn is_awaited(&self, key: &Bytes) -> bool;

    /// Logs the effects so far, in an entry that other clients may share, and serves the blocking writes
    /// that they wake. Returns whether the procedure may run a further step.
    ///
    /// The steps of a procedure share one WAL write. Once a step is logged, the procedure must not fail,
    /// and must log all further changes in this way too.
    fn append_step(&mut self, effects: Effects) -> Result<bool, WriteError>;

    /// Returns whether the procedure runs on a blocking thread, where it delays no read.
    fn has_own_thread(&self) -> bool {
        false
    }

    /// Returns whether the disk is full, so that the driver accepts only effects that shrink the store.
    fn is_full(&self) -> bool {
        false
    }
}

/// The result of a [`Procedure`].
#[derive(Default)]
pub(crate) struct Effects {
    pub(crate) changes: Vec<Change>,
    /// The result for the client. An idempotency record stores it, so its format must be stable.
    pub(crate) reply: Bytes,
    /// The Pub/Sub messages of Redis commands. For any other write, the driver derives keyspace
    /// notifications from the changes.
    pub(crate) messages: Option<Vec<Message>>,
    pub(crate) deletion_step: Option<DeletionStep>,
}

/// A precondition on a key's version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    /// The key exists with one of these versions.
    AnyOf(Vec<Position>),
    /// The key is absent or has none of these versions.
    NoneOf(Vec<Position>),
    Exists,
    Absent,
}

impl Condition {
    /// Evaluates the condition for a key with this version; `None` if the key is absent.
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

/// The identity of a request that may be retried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IdempotentRequest {
    /// The `Idempotency-Key`, including its key space.
    pub(crate) key: Bytes,
    /// Hash of the request, which distinguishes a retry from a reused key.
    pub(crate) fingerprint: u128,
}

/// A write that the primary has evaluated and that waits for its ack level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AcceptedWrite {
    /// The write's entry, or the entry on which its outcome depends.
    pub(crate) position: Position,
    pub(crate) outcome: Outcome,
}

/// Delivers the final result of a write.
pub(crate) type ReplySender = oneshot::Sender<Result<AckOutcome, WriteError>>;

/// The driver's end of a pending write. It wakes the request once, with the final result.
pub(crate) struct WriteResponder {
    /// Lets a request that times out report its position.
    pub(crate) accepted: Arc<OnceLock<AcceptedWrite>>,
    pub(crate) reply: ReplySender,
}

/// The request's end of a pending write.
pub(crate) struct PendingWrite {
    pub(crate) accepted: Arc<OnceLock<AcceptedWrite>>,
    pub(crate) acked: oneshot::Receiver<Result<AckOutcome, WriteError>>,
}

impl WriteResponder {
    pub(crate) fn new() -> (Self, PendingWrite) {
        let accepted = Arc::default();
        let (reply, acked) = oneshot::channel();
        (Self { accepted: Arc::clone(&accepted), reply }, PendingWrite { accepted, acked })
    }
}

/// The result to report once the ack level is reached. `reply` is that of a [`Procedure`], and
/// otherwise empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The write is in the log. `replayed` marks the recorded result of a retried request.
    Written { replayed: bool, reply: Bytes },
    /// A retry of a write that another group executed before the slot moved here.
    Moved { first: Position, reply: Bytes },
    /// A procedure changed nothing, and no entry was logged.
    Unchanged { reply: Bytes },
    /// A condition failed on a version that is as durable as the ack level requires.
    Failed { key: Bytes, version: Option<Position> },
}

impl Outcome {
    /// The outcome of a new entry without a reply.
    pub(crate) const WRITTEN: Self = Self::Written { replayed: false, reply: Bytes::new() };
}

/// The end of the wait for acknowledgements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AckOutcome {
    /// This many members have the write.
    By(u32),
    /// A newer primary took over.
    Lost,
    /// The write has not reached the WAL, so it has no effect.
    Rejected(LogRejection),
}

/// The reason why an evaluated write was not logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogRejection {
    QueueFull,
    DiskFull,
    NotPrimary,
    SwitchingOver,
}

impl From<LogRejection> for WriteError {
    fn from(rejection: LogRejection) -> Self {
        match rejection {
            LogRejection::QueueFull => Self::Overloaded,
            LogRejection::DiskFull => Self::DiskFull,
            LogRejection::NotPrimary => Self::NoPrimary,
            LogRejection::SwitchingOver => Self::SwitchingOver,
        }
    }
}

/// A write failed, or its outcome is unknown.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WriteError {
    #[error("this node is not the primary and does not know the current primary; retry shortly")]
    NoPrimary,
    #[error("the primary is starting; retry shortly")]
    NotOpen,
    #[error("a switchover to another primary is in progress; retry shortly")]
    SwitchingOver,
    /// Conditions and idempotency keys cannot be evaluated on a suspect state.
    #[error(
        "the primary is quarantined while its state is rebuilt; retry shortly, and see GET \
         /v1/replication"
    )]
    Quarantined,
    /// There is no other member, and the log is compacted too far for a rebuild.
    #[error(
        "part of this node's stored state is corrupt, and no other node has a copy. Keep the \
         data directory, save the keys that are still readable, and restore a backup into a new \
         directory"
    )]
    Corrupt,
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
    /// A write that shrinks the store needs space until the engine has compacted the old records.
    #[error("the disk is full, and the node is reclaiming space; retry shortly, or delete keys")]
    Reclaiming,
    #[error(
        "the data exceeds store.evict_above_bytes, and store.eviction_policy has no key to evict; \
         delete keys or raise the limit"
    )]
    OverLimit,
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
    /// The procedure has changed nothing. Its caller runs it again during a pause of the driver.
    #[error("the write takes too long to be evaluated by the driver")]
    TooLongForDriver,
    #[error("the key's hash slot is moving to another group; retry shortly")]
    SlotMoving,
    #[error(transparent)]
    Slots(#[from] slots::Refused),
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error("the node is shutting down; retry on another node")]
    Stopped,
}

impl WriteError {
    /// Returns whether the write has changed nothing, and this node will soon accept it.
    pub(crate) const fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::NotOpen
                | Self::SwitchingOver
                | Self::Overloaded
                | Self::Reclaiming
                | Self::TailFull { .. }
        )
    }
}

/// The result of a successful write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WriteReceipt {
    pub(crate) position: Position,
    pub(crate) acked_by: u32,
    pub(crate) replayed: bool,
    /// The reply of a [`Procedure`]; otherwise empty.
    pub(crate) reply: Bytes,
}
