//! A write that waits in the driver until one of its keys has something for it, such as `BLPOP`.
//!
//! The driver runs it when it arrives, and again when a key for which it waits is ready. Until
//! then it logs at most that its client waits. Once a run has a result, or the timeout has passed, the driver claims the write.
//! From there on it is an ordinary write, whose reply waits for its ack level.
//!
//! **Invariant:** either the driver claims a write or the client cancels it, never both. A cancelled
//! write has taken nothing.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use replication::AckLevel;
use replication::command::Change;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::store::engine::EngineError;
use crate::write::{Effects, PendingWrite, State, WriteError, WriteResponder};

/// The operation of a [`BlockingWrite`]. The driver knows nothing about the values that it waits for.
pub(crate) trait BlockingProcedure: Send + Sync {
    /// Runs the operation. The driver may discard the result.
    fn attempt(&self, state: &mut dyn State, now_ms: u64) -> Result<Attempt, WriteError>;

    /// Returns the changes that [`Self::attempt`] would make, and records no reply.
    fn dry_run(&self, state: &mut dyn State, now_ms: u64) -> Result<Vec<Change>, WriteError>;

    /// Returns whether `key`, which has changed, meets the condition of its [`AwaitedKey`].
    fn is_ready(&self, state: &mut dyn State, key: &Bytes) -> Result<bool, EngineError>;

    /// Returns false if the client may no longer receive a result, although it has not cancelled yet.
    fn may_deliver(&self) -> bool;
}

/// The result of one run of a [`BlockingProcedure`].
pub(crate) enum Attempt {
    Done(Effects),
    /// It has found nothing. Only the fields of the first run count.
    Blocked {
        keys: Vec<AwaitedKey>,
        /// `None` has no limit.
        timeout: Option<Duration>,
        /// Changes that record the waiting client, such as a new consumer of a stream.
        registration: Effects,
    },
}

/// A key for which a write waits.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AwaitedKey {
    /// The key, with its key space.
    pub(crate) key: Bytes,
    /// Names the awaited state, such as the type of the value. Writes with the same key and condition
    /// share a queue, and if the oldest is not ready, the driver checks none of the others.
    pub(crate) condition: Bytes,
}

/// The driver's end of a write that may wait.
pub(crate) struct BlockingWrite {
    pub(crate) procedure: Arc<dyn BlockingProcedure>,
    pub(crate) ack: AckLevel,
    /// The start of its timeout.
    pub(crate) arrived_at: Instant,
    /// The client cancels the write by closing the receiver.
    pub(crate) claimed: oneshot::Sender<PendingWrite>,
}

impl BlockingWrite {
    pub(crate) fn is_cancelled(&self) -> bool {
        self.claimed.is_closed()
    }

    /// Ends the client's chance to cancel. Returns `None` if the write must have no effect.
    pub(crate) fn claim(self) -> Option<WriteResponder> {
        if !self.procedure.may_deliver() {
            return None;
        }
        let (responder, pending) = WriteResponder::new();
        self.claimed.send(pending).ok()?;
        Some(responder)
    }
}
