//! The replicated state machine that a service implements.

mod snapshot_data;

use std::any::Any;
use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::sync::{Mutex, MutexGuard};

use consensus::Index;
use storage::Entry;

pub(crate) use snapshot_data::FetchedSnapshot;
pub use snapshot_data::SnapshotData;

/// Streams a snapshot to a writer. Fails only if the writer does.
pub type Encode = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send>;

/// A deterministic state machine: the same entries produce the same state and replies on every node
/// and after every restart. Time and randomness must come from the commands.
///
/// It may also have unreplicated state, such as delivery leases or waiting readers. Only
/// [`Group::local`](crate::Group::local) may change that state; snapshots omit it, and a restart
/// discards it.
pub trait StateMachine: Send + 'static {
    /// The result that is returned to the proposer.
    type Reply: Send + 'static;

    /// Applies one committed entry. This cannot fail: an invalid command must leave the state
    /// unchanged and return an error reply.
    fn apply(&mut self, entry: &Entry) -> Self::Reply;

    /// Captures the state as of the last applied entry. This must be cheap; the returned closure
    /// encodes the state on another thread, directly to disk.
    fn snapshot(&self) -> Encode;

    /// Replaces the whole state with `snapshot`, at startup or when a follower installs the
    /// leader's snapshot.
    ///
    /// # Errors
    ///
    /// Fails if the bytes are not a snapshot of this state machine in a supported version.
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError>;

    /// As [`restore`](Self::restore), for a snapshot that may be in a file. The default reads it
    /// into memory; a machine with a large state should decode it incrementally instead.
    ///
    /// # Errors
    ///
    /// As [`restore`](Self::restore), or when the file cannot be read.
    fn restore_from(&mut self, snapshot: &SnapshotData) -> Result<(), RestoreError> {
        self.restore(&snapshot.read(usize::MAX).map_err(RestoreError::unreadable)?)
    }

    /// Returns the applied entries whose payloads the state machine still reads from the log, as
    /// ascending, disjoint ranges. Compaction may delete all others. A range that extends past the
    /// last applied entry is truncated to it, and includes entries that are not commands.
    fn retained(&self) -> Vec<RangeInclusive<Index>> {
        Vec::new()
    }

    /// Returns an estimate that is proportional to the size of a snapshot. This must be cheap.
    ///
    /// When it falls, the node soon replaces the snapshot with a smaller one. A machine needs it if
    /// a small command can delete much of its state without releasing retained entries. The default
    /// is 0, for an unknown size.
    fn state_bytes(&self) -> u64 {
        0
    }
}

/// Failure to decode a snapshot.
#[derive(Debug, thiserror::Error)]
#[error("cannot decode the snapshot: {reason}")]
pub struct RestoreError {
    /// The cause.
    pub reason: String,
}

impl RestoreError {
    pub(crate) fn unreadable(error: impl std::fmt::Display) -> Self {
        Self { reason: error.to_string() }
    }
}

/// A type-erased state machine for the apply task. Only its [`Group`](crate::Group) knows the
/// concrete type.
pub(crate) trait AnyMachine: Send + Sync {
    fn apply(&self, entry: &Entry) -> Box<dyn Any + Send>;
    /// Applies an entry for which no proposer waits, without boxing the reply.
    fn replay(&self, entry: &Entry);
    fn snapshot(&self) -> Encode;
    fn restore(&self, snapshot: &SnapshotData) -> Result<(), RestoreError>;
    fn retained(&self) -> Vec<RangeInclusive<Index>>;
    fn state_bytes(&self) -> u64;
}

impl<M: StateMachine> AnyMachine for Mutex<M> {
    fn apply(&self, entry: &Entry) -> Box<dyn Any + Send> {
        Box::new(lock_machine(self).apply(entry))
    }

    fn replay(&self, entry: &Entry) {
        lock_machine(self).apply(entry);
    }

    fn snapshot(&self) -> Encode {
        lock_machine(self).snapshot()
    }

    fn restore(&self, snapshot: &SnapshotData) -> Result<(), RestoreError> {
        lock_machine(self).restore_from(snapshot)
    }

    fn retained(&self) -> Vec<RangeInclusive<Index>> {
        lock_machine(self).retained()
    }

    fn state_bytes(&self) -> u64 {
        lock_machine(self).state_bytes()
    }
}

/// Locks a state machine. A poisoned lock panics the apply task, which ends the process.
///
/// The lock is the standard library's, because a panic can leave a command half applied, and no query
/// or snapshot may see that state.
pub(crate) fn lock_machine<M>(machine: &Mutex<M>) -> MutexGuard<'_, M> {
    machine.lock().expect("the state machine is not used after a panic")
}
