//! What a service replicates.

pub(crate) mod snapshot_data;

use std::any::Any;
use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::sync::{Mutex, MutexGuard};

use consensus::Index;
use storage::Entry;

use crate::state_machine::snapshot_data::SnapshotData;

/// Writes a state, in pieces of any size. Fails only if the writer does.
pub type Encode = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send>;

/// A deterministic state machine: the same entries give the same state and the same replies on
/// every node and after every restart. Time and randomness reach it only inside commands.
///
/// A machine may keep a part that is not replicated (leases of deliveries, waiting readers). Only
/// [`Group::local`](crate::Group::local) may change it, snapshots leave it out, and a restart
/// forgets it.
pub trait StateMachine: Send + 'static {
    /// What the proposer is told.
    type Reply: Send + 'static;

    /// Applies one committed entry. It cannot fail: a command that does not fit the state is
    /// answered with a reply that says so, and changes nothing.
    fn apply(&mut self, entry: &Entry) -> Self::Reply;

    /// Takes the state as of the last applied entry. The clone must be cheap; the returned
    /// closure encodes it on another thread, straight to the disk.
    fn snapshot(&self) -> Encode;

    /// Becomes the state that `snapshot` encodes, whatever it was: a fresh machine at a start, or
    /// one that lags behind its leader.
    ///
    /// # Errors
    ///
    /// When the bytes are not a snapshot of this kind of machine or of a version it knows.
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

    /// The entries at or below the last applied one whose payloads are still read from the log,
    /// ascending and disjoint. All others may go once a snapshot covers them. What reaches beyond
    /// the last applied one stands for everything up to it, be it a command or not.
    fn retained(&self) -> Vec<RangeInclusive<Index>> {
        Vec::new()
    }
}

/// A snapshot that does not decode.
#[derive(Debug, thiserror::Error)]
#[error("cannot decode the snapshot: {reason}")]
pub struct RestoreError {
    /// What is wrong with it.
    pub reason: String,
}

impl RestoreError {
    pub(crate) fn unreadable(error: impl std::fmt::Display) -> Self {
        Self { reason: error.to_string() }
    }
}

/// A machine as the apply task has it. Its type only its [`Group`](crate::Group) knows, which visits
/// it between two entries.
pub(crate) trait AnyMachine: Send + Sync {
    fn apply(&self, entry: &Entry) -> Box<dyn Any + Send>;
    /// For replay, where nobody waits for the reply.
    fn replay(&self, entry: &Entry);
    fn snapshot(&self) -> Encode;
    fn restore(&self, snapshot: &SnapshotData) -> Result<(), RestoreError>;
    fn retained(&self) -> Vec<RangeInclusive<Index>>;
}

impl<M: StateMachine> AnyMachine for Mutex<M> {
    fn apply(&self, entry: &Entry) -> Box<dyn Any + Send> {
        Box::new(enter(self).apply(entry))
    }

    fn replay(&self, entry: &Entry) {
        enter(self).apply(entry);
    }

    fn snapshot(&self) -> Encode {
        enter(self).snapshot()
    }

    fn restore(&self, snapshot: &SnapshotData) -> Result<(), RestoreError> {
        enter(self).restore_from(snapshot)
    }

    fn retained(&self) -> Vec<RangeInclusive<Index>> {
        enter(self).retained()
    }
}

/// Waits until nobody is at it: for the apply task, whose end is that of the process.
pub(crate) fn enter<M>(machine: &Mutex<M>) -> MutexGuard<'_, M> {
    machine.lock().expect("the state machine is not used after a panic")
}
