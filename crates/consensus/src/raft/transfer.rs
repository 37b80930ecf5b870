//! Leadership transfer (dissertation 3.10).

use super::election::Campaign;
use super::{Raft, Role};
use crate::ids::NodeId;
use crate::message::{Message, TimeoutNow};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Transfer {
    to: NodeId,
    deadline_ms: u64,
    timeout_now_sent: bool,
}

impl Transfer {
    pub(super) fn forget_time(&mut self) {
        self.deadline_ms = 1;
    }
}

/// A rejected leadership transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferRefused {
    /// Only the leader can transfer leadership.
    #[error("this node is not the leader; send the request to the leader")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The target is not a voter.
    #[error("node {0} is not a voter")]
    NotVoter(NodeId),
    /// The target is unreachable.
    #[error("node {0} is unreachable")]
    Unreachable(NodeId),
}

impl Raft {
    /// Starts a leadership transfer: `to` campaigns as soon as it has caught up.
    ///
    /// Proposals are rejected meanwhile. The transfer is aborted after an election timeout. A
    /// transfer to this node does nothing.
    ///
    /// # Errors
    ///
    /// Fails if this node is not the leader, or `to` is not a reachable voter.
    pub fn transfer(&mut self, to: NodeId) -> Result<(), TransferRefused> {
        let me = self.node();
        let membership = self.membership().clone();
        let deadline_ms = self.now_ms + self.config.election_ms;
        let Role::Leader(leader) = &mut self.role else {
            return Err(TransferRefused::NotLeader { leader: self.leader });
        };
        if !membership.voters.contains(&to) {
            return Err(TransferRefused::NotVoter(to));
        }
        if to == me {
            return Ok(());
        }
        if !leader.progress(to).is_some_and(|progress| progress.reachable) {
            return Err(TransferRefused::Unreachable(to));
        }
        leader.transfer = Some(Transfer { to, deadline_ms, timeout_now_sent: false });
        Ok(())
    }

    /// Transfers leadership to the most up-to-date reachable voter, or steps down if there is none.
    /// Ties are broken randomly, which spreads this node's leaderships across the others.
    pub fn resign(&mut self) {
        let Role::Leader(leader) = &self.role else { return };
        let can_lead = |node: NodeId| self.membership().voters.contains(&node);
        let others = || {
            let peers = leader.peers.iter();
            peers.filter(|(node, progress)| progress.reachable && can_lead(*node))
        };
        let highest_match = others().map(|(_, progress)| progress.matched).max();
        let best: Vec<NodeId> = others()
            .filter(|(_, progress)| Some(progress.matched) == highest_match)
            .map(|(node, _)| *node)
            .collect();
        match best.len() {
            0 => self.step_down(),
            count => {
                let choice = self.random_below(count as u64) as usize;
                // Cannot fail: this node is the leader, and the target is a reachable voter.
                let _ = self.transfer(best[choice]);
            }
        }
    }

    pub(super) fn flush_transfer(&mut self) {
        let last_index = self.log.last();
        let last_term = self.log.last_term();
        let term = self.term();
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(transfer) = leader.transfer else { return };
        let caught_up =
            leader.progress(transfer.to).is_some_and(|progress| progress.matched == last_index);
        if caught_up && !transfer.timeout_now_sent {
            leader.transfer = Some(Transfer { timeout_now_sent: true, ..transfer });
            let timeout_now = TimeoutNow { term, last_index, last_term };
            self.send(transfer.to, Message::TimeoutNow(timeout_now));
        }
    }

    pub(super) fn expire_transfer(&mut self) {
        if let Role::Leader(leader) = &mut self.role
            && leader.transfer.is_some_and(|transfer| self.now_ms >= transfer.deadline_ms)
        {
            leader.transfer = None;
        }
    }

    pub(super) fn handle_timeout_now(&mut self, from: NodeId, timeout_now: TimeoutNow) {
        // A stale request must not elect a node that lacks newer entries.
        if self.follow(from) && self.log.matches(timeout_now.last_index, timeout_now.last_term) {
            self.campaign(Campaign::Transfer);
        }
    }
}
