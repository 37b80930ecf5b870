//! Messages of `POST /peer/v1/history`, by which a node checks its data directory against its peers.

use std::collections::BTreeSet;

use consensus::{GroupId, Index, NodeId, Raft, Term};
use serde::{Deserialize, Serialize};
use storage::Wal;

use super::Watermark;

/// The request body.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Query {
    /// The caller.
    pub(crate) node: NodeId,
    /// The caller was rolled back and needs the positions of all groups.
    pub(crate) is_rolled_back: bool,
}

/// The part of a report that is the same for every caller.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Summary {
    /// Random ID of the process.
    pub(crate) epoch: u64,
    pub(crate) cluster_id: Option<String>,
    pub(crate) members: Vec<RecordedMember>,
    pub(crate) has_leader: bool,
    /// The node has passed its own startup checks.
    pub(crate) is_verified: bool,
    /// Groups that those checks could not load. Peers see [`GroupPosition::is_corrupt`].
    #[serde(skip)]
    pub(crate) corrupt: BTreeSet<GroupId>,
}

/// The response body.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) node: NodeId,
    pub(crate) summary: Summary,
    /// The caller's watermark.
    pub(crate) watermark: Option<Watermark>,
    /// Empty unless the caller was rolled back.
    pub(crate) groups: Vec<GroupPosition>,
}

/// The end of a group's log on one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct GroupPosition {
    pub(crate) group: GroupId,
    /// The node's current term.
    pub(crate) term: Term,
    /// Term and index of the last entry.
    pub(crate) last: (Term, Index),
    /// The voters, and the outgoing voters of a joint configuration. Empty if the group is not
    /// running or has no membership yet.
    pub(crate) voter_sets: Vec<Vec<NodeId>>,
    pub(crate) learners: Vec<NodeId>,
    /// The node's own fence, which is ahead of `last` while it catches up after a loss.
    #[serde(default)]
    pub(crate) forgotten: (Term, Index),
    /// The replica is corrupt: it cannot supply entries, and may have had more than `last`.
    #[serde(default)]
    pub(crate) is_corrupt: bool,
}

impl GroupPosition {
    pub(crate) fn of_running(group: GroupId, raft: &Raft) -> Self {
        let status = raft.status();
        let membership = &status.membership;
        let sets = [&membership.voters, &membership.outgoing].into_iter();
        let sets = sets.filter(|set| !set.is_empty()).map(|set| set.iter().copied().collect());
        Self {
            group,
            term: status.term,
            last: (raft.term_at(status.last).unwrap_or_default(), status.last),
            voter_sets: sets.collect(),
            learners: membership.learners.iter().copied().collect(),
            ..Self::default()
        }
    }

    pub(crate) fn of_stored(group: GroupId, wal: &Wal) -> Option<Self> {
        let state = wal.group(group)?;
        let term = state.hard_state.term;
        let last = (state.last_term, state.last);
        Some(Self { group, term, last, ..Self::default() })
    }
}

/// A member of the group that all nodes share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecordedMember {
    pub(crate) node: NodeId,
    /// Empty until the member has announced it.
    pub(crate) name: String,
    pub(crate) peer_url: String,
    /// The member was added and has not joined yet.
    pub(crate) is_awaited: bool,
}
