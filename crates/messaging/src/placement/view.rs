//! The leader's view of a Raft group.

use std::collections::{BTreeMap, BTreeSet};

use consensus::{Index, NodeId};

/// The input of [`step`](super::step()).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupView {
    pub voters: BTreeSet<NodeId>,
    pub learners: BTreeSet<NodeId>,
    /// The membership is not joint, and it and an entry of this leader's term are committed.
    pub settled: bool,
    /// The commit index.
    pub commit: Index,
    /// The commit index when this leader first saw the current move's learner, which must reach it
    /// to be promoted. Under continuous writes, a learner might never reach the current commit
    /// index.
    pub asked: Index,
    /// The match index and reachability of each other member.
    pub matched: BTreeMap<NodeId, (Index, bool)>,
    /// This leader's tenure in milliseconds. A draining node passes `u64::MAX` to transfer
    /// leadership immediately.
    pub term_age_ms: u64,
}

impl GroupView {
    /// Returns true if `node` is reachable or is the leader `here`.
    pub(super) fn is_reachable(&self, here: NodeId, node: NodeId) -> bool {
        node == here || self.matched.get(&node).is_some_and(|(_, reachable)| *reachable)
    }

    /// Returns true if `node` is reachable and has replicated `index`.
    pub(super) fn has_replicated(&self, node: NodeId, index: Index) -> bool {
        self.matched.get(&node).is_some_and(|(matched, reachable)| *reachable && index <= *matched)
    }
}
