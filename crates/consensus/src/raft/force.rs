//! Forced recovery: one member continues alone after the permanent loss of a majority.
//!
//! This is outside Raft's guarantees, so the new history is separated from the old one by its
//! terms. The upper 32 bits of a term are its *generation*. Elections never leave a generation, and
//! a forced recovery starts the next one. A member ignores messages from an earlier generation: a
//! reply would tell the old majority the new term, and let it elect a leader that overwrites the
//! new history.

use super::Raft;
use super::election::Campaign;
use crate::entry::EntryKind;
use crate::ids::Term;
use crate::membership::Membership;

const GENERATION_SHIFT: u32 = 32;

impl Term {
    /// The generation of the history that this term belongs to. A forced recovery raises it.
    #[must_use]
    pub const fn generation(self) -> u64 {
        self.0 >> GENERATION_SHIFT
    }

    /// The first term of the next generation, or of `min_generation` if that is later.
    #[must_use]
    pub fn next_generation(self, min_generation: u64) -> Self {
        Self((self.generation() + 1).max(min_generation) << GENERATION_SHIFT)
    }
}

impl Raft {
    /// Makes this node the only member and starts its election, in a new generation that is at
    /// least `min_generation`.
    ///
    /// The whole log becomes committed, because the lost leader may have acknowledged entries that
    /// this node does not know to be committed. Entries that never reached this node are lost. The
    /// caller must not force more than one member of a group.
    pub fn force_sole_voter(&mut self, min_generation: u64) {
        self.force_sole_voter_with(min_generation, None);
    }

    /// Like [`force_sole_voter`](Self::force_sole_voter), with a command that starts the new
    /// generation. It precedes the new membership in the log, so no proposal and no crash can come
    /// between them.
    pub fn force_sole_voter_with(&mut self, min_generation: u64, command: Option<bytes::Bytes>) {
        if self.poisoned {
            return;
        }
        let node = self.node();
        let info = self.membership().info.get(&node).cloned().unwrap_or_default();
        self.become_follower(self.term().next_generation(min_generation), None);
        if let Some(command) = command {
            self.append_own(EntryKind::Command, command);
        }
        self.append_own(EntryKind::Membership, Membership::of([(node, info)]).encode());
        self.campaign(Campaign::PreVote);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, Index, Message, NodeId, Restored, Vote};

    const SURVIVOR: NodeId = NodeId(1);

    fn forced(voters: &[u64], outgoing: &[u64], learners: &[u64]) -> Raft {
        let set = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
        let membership = Membership {
            voters: set(voters),
            outgoing: set(outgoing),
            learners: set(learners),
            ..Membership::default()
        };
        let mut raft = Raft::new(Config::new(SURVIVOR), Restored::bootstrapped(membership), 0, 1);
        raft.force_sole_voter(0);
        raft
    }

    #[test]
    fn voter_learner_and_joint_member_become_sole_voter() {
        let survivors = [
            forced(&[1, 2, 3], &[], &[]),
            forced(&[2, 3], &[], &[1]),
            forced(&[2, 3], &[1, 2, 3], &[]),
        ];
        for raft in survivors {
            assert_eq!(**raft.membership(), Membership::of([(SURVIVOR, bytes::Bytes::new())]));
            assert_eq!(raft.term(), Term((1 << 32) + 1));
        }
    }

    #[test]
    fn message_from_earlier_generation_gets_no_reply() {
        let mut raft = forced(&[1, 2, 3], &[], &[]);
        let effects = raft.effects.len();
        let term = Term(9);
        let last_index = Index(9);
        let last_term = Term(8);
        let vote = Vote { term, last_index, last_term, pre: true, transfer: false };
        let before = format!("{raft:?}");
        raft.receive(NodeId(2), Message::Vote(vote));
        assert_eq!((raft.effects.len(), format!("{raft:?}")), (effects, before));
    }
}
