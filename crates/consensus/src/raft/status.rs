//! Read-only status of a group, for the host's APIs and metrics.

use std::sync::Arc;

use super::{Raft, Role};
use crate::ids::{HardState, Index, NodeId, Term};
use crate::membership::Membership;
use crate::progress::Mode;

/// A node's role in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RoleName {
    /// Follows a leader, or waits for one.
    Follower,
    /// Runs an election or a pre-vote.
    Candidate,
    /// Accepts proposals and replicates the log.
    Leader,
    /// Receives the log but does not vote.
    Learner,
}

/// A point-in-time view of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// This node's role.
    pub role: RoleName,
    /// The current term.
    pub term: Term,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The commit index.
    pub commit: Index,
    /// Index of the last entry.
    pub last: Index,
    /// Index of the last locally durable entry.
    pub durable: Index,
    /// Index of the last compacted entry.
    pub base: Index,
    /// The membership in effect.
    pub membership: Arc<Membership>,
    /// Index of the entry that holds `membership`.
    pub membership_index: Index,
    /// The newest committed membership, with the index of its entry.
    pub settled: (Index, Arc<Membership>),
    /// Replication progress of the other members. Empty unless this node is the leader.
    pub peers: Vec<PeerStatus>,
    /// True if the group has stopped after an invariant violation.
    pub poisoned: bool,
}

/// The leader's view of another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The member.
    pub node: NodeId,
    /// Its match index.
    pub matched: Index,
    /// True if the host considers it reachable.
    pub reachable: bool,
    /// Index of the snapshot that it is downloading, if any.
    pub snapshot: Option<Index>,
}

impl Raft {
    /// Returns this node's role.
    #[must_use]
    pub fn role(&self) -> RoleName {
        match &self.role {
            Role::Leader(_) => RoleName::Leader,
            Role::Candidate(_) => RoleName::Candidate,
            Role::Follower if self.membership().is_voter(self.node()) => RoleName::Follower,
            Role::Follower => RoleName::Learner,
        }
    }

    /// Returns true if `node` is a member or the leader.
    pub(crate) fn knows(&self, node: NodeId) -> bool {
        self.leader == Some(node) || self.membership().is_member(node)
    }

    /// Returns the leader, if known. The result may be stale.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// Returns the current hard state, which may not be durable yet.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// Returns the term of an entry, unless it is compacted or past the end of the log.
    #[must_use]
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.log.term(index)
    }

    #[cfg(test)]
    pub(crate) fn has_cached_entries(&self) -> bool {
        self.log.has_cached_entries()
    }

    /// Returns each follower's lag in entries. Empty unless this node is the leader.
    pub fn lags(&self) -> impl Iterator<Item = (NodeId, u64)> + '_ {
        let last = self.log.last().0;
        let peers = match &self.role {
            Role::Leader(leader) => Some(leader.peers.iter()),
            _ => None,
        };
        let lag = move |matched: Index| last.saturating_sub(matched.0);
        peers.into_iter().flatten().map(move |(node, progress)| (*node, lag(progress.matched)))
    }

    /// Returns the full status.
    #[must_use]
    pub fn status(&self) -> Status {
        let peers = match &self.role {
            Role::Leader(leader) => leader
                .peers
                .iter()
                .map(|(node, progress)| PeerStatus {
                    node: *node,
                    matched: progress.matched,
                    reachable: progress.reachable,
                    snapshot: match progress.mode {
                        Mode::Snapshot(index) => Some(index),
                        _ => None,
                    },
                })
                .collect(),
            _ => Vec::new(),
        };
        let settled = self.memberships.at(self.commit());
        Status {
            role: self.role(),
            term: self.term(),
            leader: self.leader,
            commit: self.commit(),
            last: self.log.last(),
            durable: self.log.durable(),
            base: self.log.base(),
            membership: self.membership().clone(),
            membership_index: self.memberships.current_index(),
            settled: (settled.index, settled.membership.clone()),
            peers,
            poisoned: self.poisoned,
        }
    }
}
