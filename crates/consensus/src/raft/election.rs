//! §5.2 leader election, §5.4.1 its restriction, and the pre-vote before it: a node asks whether
//! it would win before it disturbs anybody with a new term.

use super::{Raft, Role};
use crate::ids::{Index, NodeId, Term};
use crate::message::{Message, Vote, VoteReply};
use crate::mutants::{self, Mutant};
use crate::node_set::NodeMap;
use crate::quorum::VoteResult;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Candidate {
    pre: bool,
    votes: NodeMap<bool>,
}

impl Raft {
    /// Campaigns after one to two election timeouts. Drawn anew each time, so that two candidates
    /// do not meet forever.
    pub(super) fn arm_election(&mut self) {
        let timeout = self.config.election_ms + self.draw(self.config.election_ms);
        self.deadline_ms = Some(self.now_ms + timeout);
    }

    /// Campaigns when it is this member's turn. Turns are an eighth of an election timeout apart, and
    /// each begins in the first half of its eighth, so that the votes are not split.
    pub(super) fn arm_election_soon(&mut self, lost: Option<NodeId>) {
        let length = self.config.election_ms / 8;
        let delay = self.turn(lost) * length + self.draw(length / 2);
        self.deadline_ms = Some(self.now_ms + delay);
    }

    /// How many go before this member: of the voters other than `lost` and those known to be gone.
    fn turn(&self, lost: Option<NodeId>) -> u64 {
        let membership = self.membership();
        let may_go = |node: &NodeId| {
            membership.is_voter(*node) && Some(*node) != lost && !self.unreachable.contains(node)
        };
        let members: Vec<NodeId> = membership.members().into_iter().filter(may_go).collect();
        let count = members.len().max(1) as u64;
        let place = members.iter().position(|node| *node == self.node()).unwrap_or_default() as u64;
        (place + count - self.config.first_in_turn % count) % count
    }

    /// The election timeout has passed.
    pub(super) fn campaign_first(&mut self) {
        self.campaign(true, false);
    }

    /// Becomes a candidate; `pre` only asks. With `transfer` the leader itself wants it.
    pub(super) fn campaign(&mut self, pre: bool, transfer: bool) {
        if !self.may_campaign() {
            return;
        }
        let me = self.node();
        self.forget_leader();
        let term = Term(self.term().0 + 1);
        if !pre {
            self.promise(term, Some(me));
        }
        self.role = Role::Candidate(Candidate { pre, votes: NodeMap::default() });
        self.arm_election();
        self.keep_hurrying();
        let (last_index, last_term) = (self.log.last(), self.log.last_term());
        let vote = Vote { term, last_index, last_term, pre, transfer };
        for to in self.membership().members() {
            if to != me && self.membership().is_voter(to) {
                self.ask_for_vote(to, vote);
            }
        }
        let own = VoteReply { term, pre, granted: true };
        match pre {
            true => self.handle_vote_reply(me, own),
            // §5.2: its own vote counts when it is durable, like everybody's.
            false => self.send_durably(me, Message::VoteReply(own)),
        }
    }

    fn ask_for_vote(&mut self, to: NodeId, vote: Vote) {
        match vote.pre {
            true => self.send(to, Message::Vote(vote)),
            // A candidate that forgets its term could vote for another one in it.
            false => self.send_durably(to, Message::Vote(vote)),
        }
    }

    pub(super) fn handle_vote(&mut self, from: NodeId, vote: Vote) {
        if self.leader == Some(from) && !self.is_leader() {
            // A leader that campaigns does not lead.
            self.lose_leader();
        }
        if self.leader.is_some() && !vote.transfer {
            return self.defend_leader(from, vote);
        }
        if !vote.pre && self.term() < vote.term {
            self.become_follower(vote.term, None);
        }
        let up_to_date = self.log.is_behind_or_equal(vote.last_term, vote.last_index)
            && self.has_forgotten_no_more_than(vote.last_term, vote.last_index);
        let granted = up_to_date
            && if vote.pre { self.term() < vote.term } else { self.may_vote(from, vote) };
        let term = if granted { vote.term } else { self.term() };
        let reply = Message::VoteReply(VoteReply { term, pre: vote.pre, granted });
        if granted && !vote.pre {
            self.promise(vote.term, Some(from));
            self.arm_election();
            if mutants::is(Mutant::VoteTooEarly) {
                return self.send(from, reply);
            }
            self.send_durably(from, reply);
        } else {
            self.send_after_promise(from, reply);
        }
    }

    /// What this node had confirmed before it left the group counts as if it still had it.
    pub(super) fn has_forgotten_no_more_than(&self, last_term: Term, last_index: Index) -> bool {
        self.hard_state.forgotten <= (last_term, last_index)
            || mutants::is(Mutant::ForgottenIgnored)
    }

    /// Dissertation, 4.2.3 and 9.6: while there is a leader, nobody is elected.
    fn defend_leader(&mut self, from: NodeId, vote: Vote) {
        if let Role::Leader(leader) = &mut self.role {
            // It does not know that there is a leader, or has a higher term: an append finds out.
            leader.poke(from);
        }
        if vote.pre {
            let reply = VoteReply { term: self.term(), pre: true, granted: false };
            self.send_after_promise(from, Message::VoteReply(reply));
        }
    }

    fn may_vote(&self, candidate: NodeId, vote: Vote) -> bool {
        let voted_for = self.hard_state.voted_for;
        let is_free = voted_for.is_none_or(|voted_for| voted_for == candidate);
        vote.term == self.term() && (is_free || mutants::is(Mutant::VotesTwice))
    }

    pub(super) fn handle_vote_reply(&mut self, from: NodeId, reply: VoteReply) {
        let asked = Term(self.term().0 + u64::from(reply.pre));
        let membership = self.memberships.current().clone();
        let Role::Candidate(candidate) = &mut self.role else { return };
        if candidate.pre != reply.pre || (reply.granted && reply.term != asked) {
            return;
        }
        candidate.votes.insert_new(from, reply.granted);
        let (pre, gone) = (candidate.pre, &self.unreachable);
        let vote = |voter| candidate.votes.get(&voter).copied();
        let (result, hope) = (
            membership.tally(vote),
            membership.tally(|voter| vote(voter).or(gone.contains(&voter).then_some(false))),
        );
        match result {
            VoteResult::Won if pre => return self.campaign(false, false),
            VoteResult::Won => return self.become_leader(),
            VoteResult::Lost => self.role = Role::Follower,
            VoteResult::Pending => {}
        }
        if !pre && hope == VoteResult::Lost {
            // Several have asked at once. Nobody waits for the answers of those who are gone, though
            // they would still count.
            self.arm_election_soon(None);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::{Config, Restored};
    use super::*;
    use crate::effect::Effect;
    use crate::membership::Membership;

    /// What a member sends once its disk has everything.
    fn settle(raft: &mut Raft) {
        let mut effects = Vec::new();
        raft.flush(&mut effects);
        for effect in effects {
            if let Effect::Persist(persist) = effect {
                raft.handle_persisted(persist.ticket);
            }
        }
    }

    /// What is left of three members asks at once, and each votes for itself: neither waits for the
    /// third one, which is gone.
    #[test]
    fn an_election_that_nobody_can_win_any_more_is_repeated_soon() {
        let [me, other, gone] = [1, 2, 3].map(NodeId);
        let members = Membership::of([me, other, gone].map(|node| (node, Bytes::new())));
        let config = Config::new(me);
        let mut raft = Raft::new(config, Restored::founded(members), 0, 1);
        raft.handle_node_down(gone);
        let now_ms = 2 * config.election_ms;
        raft.tick(now_ms);
        settle(&mut raft);
        let term = Term(raft.term().0 + 1);
        raft.receive(other, Message::VoteReply(VoteReply { term, pre: true, granted: true }));
        settle(&mut raft);
        assert_eq!(raft.term(), term, "it campaigns");
        assert!(now_ms + config.election_ms <= raft.deadline_ms().unwrap());

        raft.receive(other, Message::VoteReply(VoteReply { term, pre: false, granted: false }));
        assert!(raft.deadline_ms().unwrap() <= now_ms + config.election_ms / 2);
        // Whoever was taken for gone may still decide it.
        raft.receive(gone, Message::VoteReply(VoteReply { term, pre: false, granted: true }));
        assert!(raft.is_leader());
    }
}
