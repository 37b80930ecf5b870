//! Hooks for the model checker. They normalize states that differ only in clocks and counters.

use super::{Raft, Role};

use crate::ids::{Index, NodeId};

impl Raft {
    /// Resets the clock and the random state, makes every timer due at the next tick, and renumbers
    /// tickets from 0. Returns the offset that the caller must subtract from its own tickets. Never
    /// call it in production: all timers would fire.
    #[doc(hidden)]
    pub fn forget_time(&mut self) -> u64 {
        self.now_ms = 0;
        self.random = 0;
        self.deadline_ms = self.deadline_ms.map(|_| 1);
        if let Role::Leader(leader) = &mut self.role
            && let Some(transfer) = &mut leader.transfer
        {
            transfer.forget_time();
        }
        self.pending.renumber_tickets()
    }

    /// Returns a follower's match index and acknowledged commit index, if this node is the leader.
    #[doc(hidden)]
    #[must_use]
    pub fn known_of(&self, node: NodeId) -> Option<(Index, Index)> {
        let Role::Leader(leader) = &self.role else { return None };
        leader.progress(node).map(|progress| (progress.matched, progress.acked_commit))
    }
}
