//! Leader-only operations: term-bound proposals, and leadership transfer for a drain.

use consensus::{GroupId, Raft};

use super::{Driver, Proposal};
use crate::error::ProposeError;

impl Driver {
    /// Rejects a term-bound proposal unless this node is the leader of that term.
    pub(super) fn check_term(&self, proposal: &Proposal) -> Result<(), ProposeError> {
        let Some(term) = proposal.leading else { return Ok(()) };
        let raft = self.multi.group(proposal.group);
        match raft {
            Some(raft) if raft.is_leader() && raft.term() == term => Ok(()),
            _ => Err(ProposeError::NotLeader { leader: raft.and_then(Raft::leader) }),
        }
    }

    /// Transfers leadership of all groups that this node leads.
    pub(super) fn resign_all(&mut self) {
        let led = self.multi.groups().filter(|(_, raft)| raft.is_leader());
        let led: Vec<GroupId> = led.map(|(group, _)| group).collect();
        for group in led {
            if let Some(raft) = self.multi.touch(group) {
                raft.resign();
            }
        }
    }
}
