//! Raft log entries.

use bytes::Bytes;

use crate::ids::{Index, Term};

/// The type of a log entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum EntryKind {
    /// A command for the state machine.
    #[default]
    Command = 0,
    /// The no-op that starts a leader's term (§8). Committing it commits the entries of earlier
    /// terms.
    Blank = 1,
    /// A configuration change (§6). The payload is an encoded [`Membership`](crate::Membership).
    Membership = 2,
}

impl EntryKind {
    /// Decodes the number that represents a kind on disk and on the wire.
    #[must_use]
    pub const fn from_number(number: u8) -> Option<Self> {
        match number {
            0 => Some(Self::Command),
            1 => Some(Self::Blank),
            2 => Some(Self::Membership),
            _ => None,
        }
    }
}

/// One entry of a group's log. Its payload is opaque.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    /// The term in which the entry was proposed. The replica service stores its epoch here.
    pub term: Term,
    /// Position in the log, starting at 1.
    pub index: Index,
    /// The type of the payload.
    pub kind: EntryKind,
    /// The payload. The log, the network and the state machine share it without copying.
    pub payload: Bytes,
}

impl Entry {
    /// Creates a state machine command.
    #[must_use]
    pub const fn command(term: Term, index: Index, payload: Bytes) -> Self {
        Self { term, index, kind: EntryKind::Command, payload }
    }

    /// Returns the size that counts against byte limits: the payload plus [`Self::OVERHEAD`].
    #[must_use]
    pub const fn cost(&self) -> usize {
        self.payload.len() + Self::OVERHEAD
    }

    /// Approximate bytes that an entry takes besides its payload, in memory and on the wire.
    pub const OVERHEAD: usize = 48;
}
