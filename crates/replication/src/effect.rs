//! What the cores ask of their caller.

use crate::promotion::Word;
use crate::{Entry, Epoch, Head, Index, Ticket};

/// A write handed to the log. The caller reports it durable in the order of the tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IoToken(pub u64);

/// To be carried out in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Keep the epoch. Durable before anything that is logged after it.
    KeepEpoch {
        /// Reported when durable.
        token: IoToken,
        /// Never lower than the one kept before.
        epoch: Epoch,
    },
    /// Append to the log.
    Append {
        /// Reported when durable.
        token: IoToken,
        /// Consecutive, following the log's last.
        entries: Vec<Entry>,
    },
    /// Drop what the log holds after `last`. None of it is committed, but some may have been
    /// answered: keep the changes first, see [`crate::discarded`].
    Truncate {
        /// Reported when durable.
        token: IoToken,
        /// Where the log ends from now on.
        last: Head,
    },
    /// Entries up to here may reach the engine.
    Commit {
        /// Never lower than before.
        through: Index,
    },
    /// Answer a writer: its level is reached.
    Acked {
        /// Whose.
        ticket: Ticket,
        /// How many members had confirmed it, the primary included.
        acked_by: u32,
    },
    /// Answer a writer: a newer primary exists, so nobody will confirm this write any more.
    Lost {
        /// Whose.
        ticket: Ticket,
    },
    /// This node led when it was asked: see [`crate::Primary::ask`].
    Leads {
        /// Who asked.
        ticket: Ticket,
    },
    /// The replica's progress changed: tell the primary at once.
    Report,
    /// Tell the primary that this node followed it when this question came.
    Follows {
        /// Which.
        round: u64,
    },
    /// A promise is durable: answer the candidate that asked for it.
    Promised {
        /// What was promised.
        epoch: Epoch,
        /// Where the log ended at that moment, and whether it lacked something.
        word: Word,
    },
    /// This member has all entries again that it may have confirmed: keep that. It need not be durable at
    /// once.
    Filled,
    /// Fetch and install the primary's snapshot, then call [`crate::Replica::installed`].
    /// Entries of the log that it lacks go the way of truncated ones.
    Install {
        /// What state it is of.
        at: Head,
    },
    /// End the connection to this primary and look for another.
    Leave,
    /// Stop following anybody until an operator has looked at it.
    Halt(Fault),
}

/// Why a replica stopped for good. Each names two facts that cannot both be right.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The primary's history parts from ours before our commit index.
    #[error(
        "the primary's log diverges from this node's after index {common}, but this node has \
         committed entries up to index {commit} and may hold the only copy of acknowledged \
         writes. Save them with GET /v1/snapshot?stale=true on this node, then check that the \
         right node is the primary. If it is, move this node's data directory aside and restart it"
    )]
    WouldLoseCommitted {
        /// The last common index.
        common: Index,
        /// Known to be committed here.
        commit: Index,
    },
    /// Another history of the same name.
    #[error(
        "the primary has a different history under the same group name: one of the two nodes was \
         restored from a backup, lost its data or has another group's data directory. This node \
         may hold the only copy of acknowledged writes. Save them with GET \
         /v1/snapshot?stale=true on this node, then check that the right node is the primary. If \
         it is, move this node's data directory aside and restart it"
    )]
    ForeignHistory,
}
