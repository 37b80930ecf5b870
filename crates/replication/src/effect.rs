//! Effects: the I/O that a primary or replica requests from its caller.

use crate::promotion::PromiseReply;
use crate::{Entry, Epoch, Head, Index, Ticket};

/// Sequence number of a log write. The caller reports writes as durable in token order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IoToken(pub u64);

/// An action for the caller to execute, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Persist the epoch. It must be durable before any later log write.
    KeepEpoch {
        /// Pass this to `persisted` once the write is durable.
        token: IoToken,
        /// The epoch, which never decreases.
        epoch: Epoch,
    },
    /// Append to the log.
    Append {
        /// Pass this to `persisted` once the write is durable.
        token: IoToken,
        /// Consecutive entries that continue the log.
        entries: Vec<Entry>,
    },
    /// Truncate the log after `last`. The removed entries are uncommitted, but clients may have
    /// received acknowledgements for them, so save them first (see [`crate::discarded`]).
    Truncate {
        /// Pass this to `persisted` once the truncation is durable.
        token: IoToken,
        /// The new end of the log.
        last: Head,
    },
    /// Apply committed entries to the storage engine.
    Commit {
        /// The commit index, which never decreases.
        through: Index,
    },
    /// Acknowledge a write: it has reached its level.
    Acked {
        /// The waiting request.
        ticket: Ticket,
        /// Number of members that have the write, including the primary.
        acked_by: u32,
    },
    /// Fail a waiting request: this node can no longer confirm it, usually because a newer primary
    /// exists.
    Lost {
        /// The waiting request.
        ticket: Ticket,
    },
    /// A quorum has confirmed this node's leadership (see [`crate::Primary::confirm_leadership`]).
    Leads {
        /// The waiting request.
        ticket: Ticket,
    },
    /// Send the replica's progress to the primary immediately.
    Report,
    /// Reply to a leadership check: this node still followed the primary when the check arrived.
    Follows {
        /// The round of the check.
        round: u64,
    },
    /// Reply to the candidate: the promise is durable.
    Promised {
        /// The promised epoch.
        epoch: Epoch,
        /// The state of the log at the time of the promise.
        word: PromiseReply,
    },
    /// Record that this member has caught up with every entry that it may have acknowledged. The
    /// record need not be durable immediately.
    Filled,
    /// Download and install the primary's snapshot, then call [`crate::Replica::installed`]. Save
    /// the local entries that it discards, as for a truncation.
    Install {
        /// The last entry that the snapshot covers.
        at: Head,
    },
    /// Close the connection to this primary and look for another one.
    Leave,
    /// Stop replicating until an operator intervenes.
    Halt(Fault),
}

/// A conflict that halts a replica permanently.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The primary's history diverges from this node's before this node's commit index.
    #[error(
        "the primary's log diverges from this node's after index {common}, but this node has \
         committed entries up to index {commit} and may hold the only copy of acknowledged \
         writes. Save them with GET /v1/snapshot?stale=true on this node, then check that the \
         right node is the primary. If it is, move this node's data directory aside and restart it"
    )]
    WouldLoseCommitted {
        /// The last common index.
        common: Index,
        /// This node's commit index.
        commit: Index,
    },
    /// The primary has a different history under the same group name.
    #[error(
        "the primary has a different history under the same group name: one of the two nodes was \
         restored from a backup, lost its data or has another group's data directory. This node \
         may hold the only copy of acknowledged writes. Save them with GET \
         /v1/snapshot?stale=true on this node, then check that the right node is the primary. If \
         it is, move this node's data directory aside and restart it"
    )]
    ForeignHistory,
}
