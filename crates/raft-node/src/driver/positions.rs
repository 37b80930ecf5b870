//! Handling of peers that may have lost acknowledged entries.

use std::collections::BTreeMap;

use consensus::{GroupId, NodeId, Raft};

use super::Driver;
use crate::transport::history::GroupPosition;

/// Maximum number of peers whose epoch is remembered.
const EPOCHS_MAX: usize = 1024;

/// The process epoch in each peer's latest heartbeat. It changes when the peer restarts.
pub(super) type PeerEpochs = BTreeMap<NodeId, u64>;

/// True if no other node votes in the group.
pub(super) fn is_sole_voter(raft: &Raft, node: NodeId) -> bool {
    let voters = &raft.membership().voters;
    voters.len() == 1 && voters.contains(&node)
}

impl Driver {
    /// Probes the log of a peer again after it has restarted, because its disk may have changed.
    pub(super) fn note_epoch(&mut self, node: NodeId, epoch: u64) {
        if self.epochs.len() > EPOCHS_MAX {
            self.epochs.clear();
        }
        if self.epochs.insert(node, epoch).is_some_and(|before| before != epoch) {
            self.reset_progress(node);
        }
    }

    /// Stops counting the past acknowledgements of `node` in the groups that this node leads.
    fn reset_progress(&mut self, node: NodeId) {
        let is_affected = |raft: &Raft| raft.is_leader() && raft.membership().is_member(node);
        let groups = self.multi.groups().filter(|(_, raft)| is_affected(raft));
        for group in groups.map(|(group, _)| group).collect::<Vec<GroupId>>() {
            if let Some(raft) = self.multi.touch(group) {
                raft.reset_progress(node);
            }
        }
    }

    /// Returns the log positions of the running groups for a peer that was rolled back. Its lost
    /// acknowledgements are discarded in the same step, so they commit nothing after these positions.
    pub(super) fn positions_for(&mut self, node: NodeId) -> Vec<GroupPosition> {
        self.reset_progress(node);
        self.multi.groups().map(|(group, raft)| GroupPosition::of_running(group, raft)).collect()
    }
}
