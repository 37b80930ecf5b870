//! Raft messages. Each type has its own struct, so no field changes meaning with the message type.

use std::sync::Arc;

use crate::entry::Entry;
use crate::ids::{Index, Term};
use crate::membership::Membership;

/// A message between two members. The transport's envelope carries the sender, recipient and group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// Requests a vote or a pre-vote.
    Vote(Vote),
    /// Reply to [`Vote`].
    VoteReply(VoteReply),
    /// Replicates entries, probes the follower's log, or only advances its commit index.
    Append(Append),
    /// Reply to [`Append`].
    AppendReply(AppendReply),
    /// Offers a snapshot to a follower whose next entry the leader has compacted.
    Snapshot(SnapshotOffer),
    /// Requests confirmation that the sender is still the leader (ReadIndex, §8).
    Confirm(Confirm),
    /// Positive reply to [`Confirm`].
    ConfirmReply(Confirm),
    /// Requests a read index from the leader, for linearizable reads on a follower.
    ReadIndex(ReadIndex),
    /// Reply to [`ReadIndex`].
    ReadIndexReply(ReadIndexReply),
    /// Makes the recipient campaign immediately.
    TimeoutNow(TimeoutNow),
    /// Announces that the sender is no longer the leader.
    StepDown(StepDown),
}

/// RequestVote (§5.2), or its pre-vote form (dissertation 9.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Vote {
    /// The term of the election. In a pre-vote, the term that the election would have.
    pub term: Term,
    /// Index of the candidate's last entry.
    pub last_index: Index,
    /// Term of the candidate's last entry.
    pub last_term: Term,
    /// Marks a pre-vote, which changes no node's term or vote.
    pub pre: bool,
    /// Marks a leadership transfer: voters may grant the vote although the leader is alive.
    pub transfer: bool,
}

/// Reply to a [`Vote`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct VoteReply {
    /// The requested term if the vote is granted. Otherwise the voter's term, which the candidate
    /// adopts if it is higher.
    pub term: Term,
    /// Marks the reply to a pre-vote.
    pub pre: bool,
    /// True if the vote is granted.
    pub granted: bool,
}

/// AppendEntries (§5.3).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Append {
    /// The leader's term.
    pub term: Term,
    /// Index of the entry that precedes `entries`.
    pub prev_index: Index,
    /// Term of the entry that precedes `entries`.
    pub prev_term: Term,
    /// The leader's commit index.
    pub commit: Index,
    /// The entries to append, possibly none.
    pub entries: Vec<Entry>,
}

/// Reply to an [`Append`] or to an installed snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct AppendReply {
    /// The follower's term.
    pub term: Term,
    /// The result of the append.
    pub outcome: AppendOutcome,
    /// The follower's commit index. A leader goes idle only when every follower's is up to date.
    pub commit: Index,
}

/// The result of an [`Append`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AppendOutcome {
    /// The follower's log matches the leader's, and is durable, up to this index.
    Matched(Index),
    /// The consistency check failed: the follower lacks the preceding entry.
    Rejected {
        /// `prev_index` of the rejected append.
        prev_index: Index,
        /// The highest index at which the logs may match.
        hint_index: Index,
        /// The follower's term at `hint_index`.
        hint_term: Term,
    },
}

/// Snapshot metadata.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SnapshotMeta {
    /// Index of the last entry that the snapshot covers.
    pub index: Index,
    /// Term of that entry.
    pub term: Term,
    /// The membership as of `index`.
    pub membership: Arc<Membership>,
}

/// Offer of a snapshot, which the recipient should download from the sender.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SnapshotOffer {
    /// The leader's term.
    pub term: Term,
    /// The offered snapshot.
    pub snapshot: SnapshotMeta,
}

/// One round of leadership confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Confirm {
    /// The leader's term. The reply echoes it.
    pub term: Term,
    /// Round number, increasing within a term, so that a late reply cannot confirm a newer round.
    pub round: u64,
}

/// A follower's request for one read index for a batch of reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReadIndex {
    /// The follower's term.
    pub term: Term,
    /// Batch number. Each process incarnation starts at a random value, so that a reply to an
    /// earlier incarnation matches no batch.
    pub batch: u64,
}

/// Reply to a [`ReadIndex`] request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReadIndexReply {
    /// The leader's term.
    pub term: Term,
    /// The batch number of the request.
    pub batch: u64,
    /// The follower may serve the reads once it has applied this index.
    pub index: Index,
}

/// The last step of a leadership transfer (dissertation 3.10).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TimeoutNow {
    /// The leader's term.
    pub term: Term,
    /// The recipient campaigns only if its log has this entry.
    pub last_index: Index,
    /// The term of that entry.
    pub last_term: Term,
}

/// Notice that a leader has stepped down. Followers monitor the leader's node, not the individual
/// group, so they would not notice otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StepDown {
    /// The term in which the sender was the leader.
    pub term: Term,
}

impl Message {
    /// Returns the sender's term, or the proposed term of a pre-vote.
    #[must_use]
    pub const fn term(&self) -> Term {
        match self {
            Self::Vote(message) => message.term,
            Self::VoteReply(message) => message.term,
            Self::Append(message) => message.term,
            Self::AppendReply(message) => message.term,
            Self::Snapshot(message) => message.term,
            Self::Confirm(message) | Self::ConfirmReply(message) => message.term,
            Self::ReadIndex(message) => message.term,
            Self::ReadIndexReply(message) => message.term,
            Self::TimeoutNow(message) => message.term,
            Self::StepDown(message) => message.term,
        }
    }

    /// Returns the size that counts against byte limits.
    #[must_use]
    pub fn cost(&self) -> usize {
        let entries = match self {
            Self::Append(append) => append.entries.iter().map(Entry::cost).sum(),
            _ => 0,
        };
        64 + entries
    }
}
