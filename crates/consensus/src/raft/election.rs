//! Leader election (§5.2), the election restriction (§5.4.1) and pre-vote (dissertation 9.6).
//!
//! With pre-vote, a node checks that it could win before it disrupts the group with a new term.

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

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Campaign {
    /// Checks that an election could be won, without changing any term.
    PreVote,
    Election,
    /// An election requested by the leader. It skips the pre-vote and overrides leader stickiness.
    Transfer,
}

impl Raft {
    /// Arms the election timer with one to two election timeouts. The delay is randomized every
    /// time, to break repeated split votes.
    pub(super) fn arm_election(&mut self) {
        let timeout = self.config.election_ms + self.random_below(self.config.election_ms);
        self.deadline_ms = Some(self.now_ms + timeout);
    }

    /// Arms the election timer for a fast failover. To avoid split votes, voters campaign in turns
    /// that are 1/8 of an election timeout apart, each at a random time in the first half of its
    /// turn.
    pub(super) fn arm_election_soon(&mut self, lost: Option<NodeId>) {
        let turn_ms = self.config.election_ms / 8;
        let delay = self.turn(lost) * turn_ms + self.random_below(turn_ms / 2);
        self.deadline_ms = Some(self.now_ms + delay);
    }

    /// Returns this node's position in the campaign order, which skips `lost` and unreachable
    /// voters.
    fn turn(&self, lost: Option<NodeId>) -> u64 {
        let membership = self.membership();
        let is_eligible = |node: &NodeId| {
            membership.is_voter(*node) && Some(*node) != lost && !self.unreachable.contains(node)
        };
        let members: Vec<NodeId> = membership.members().into_iter().filter(is_eligible).collect();
        let count = members.len().max(1) as u64;
        let position =
            members.iter().position(|node| *node == self.node()).unwrap_or_default() as u64;
        (position + count - self.config.first_in_turn % count) % count
    }

    /// Becomes a candidate and requests votes.
    pub(super) fn campaign(&mut self, kind: Campaign) {
        if !self.may_campaign() {
            return;
        }
        let pre = kind == Campaign::PreVote;
        let me = self.node();
        self.clear_leader();
        let term = Term(self.term().0 + 1);
        if !pre {
            self.set_term_and_vote(term, Some(me));
        }
        self.role = Role::Candidate(Candidate { pre, votes: NodeMap::default() });
        self.arm_election();
        self.back_off_first_election();
        let last_index = self.log.last();
        let last_term = self.log.last_term();
        let vote = Vote { term, last_index, last_term, pre, transfer: kind == Campaign::Transfer };
        for to in self.membership().members() {
            if to != me && self.membership().is_voter(to) {
                self.request_vote(to, vote);
            }
        }
        let own_vote = VoteReply { term, pre, granted: true };
        match pre {
            true => self.handle_vote_reply(me, own_vote),
            // The candidate's own vote also counts only once it is durable (§5.2).
            false => self.send_durably(me, Message::VoteReply(own_vote)),
        }
    }

    fn request_vote(&mut self, to: NodeId, vote: Vote) {
        match vote.pre {
            true => self.send(to, Message::Vote(vote)),
            // A candidate that lost its term in a crash could vote for another node in that term.
            false => self.send_durably(to, Message::Vote(vote)),
        }
    }

    pub(super) fn handle_vote(&mut self, from: NodeId, vote: Vote) {
        if self.leader == Some(from) && !self.is_leader() {
            // A leader that campaigns has stepped down.
            self.lose_leader();
        }
        if self.leader.is_some() && !vote.transfer {
            return self.reject_disruptive_vote(from, vote);
        }
        if !vote.pre && self.term() < vote.term {
            self.become_follower(vote.term, None);
        }
        let granted = self.is_up_to_date(vote) && self.may_vote(from, vote);
        let term = if granted { vote.term } else { self.term() };
        let reply = Message::VoteReply(VoteReply { term, pre: vote.pre, granted });
        if granted && !vote.pre {
            self.set_term_and_vote(vote.term, Some(from));
            self.arm_election();
            if mutants::is(Mutant::VoteTooEarly) {
                return self.send(from, reply);
            }
            self.send_durably(from, reply);
        } else {
            self.send_after_term_change(from, reply);
        }
    }

    /// Returns true if a log with this last entry is at least as up-to-date as the log that this
    /// node discarded, if any. See [`HardState::left`](crate::HardState::left).
    pub(super) fn covers_discarded_log(&self, last_term: Term, last_index: Index) -> bool {
        if mutants::is(Mutant::ForgottenIgnored) {
            return true;
        }
        (last_term, last_index) >= self.hard_state.forgotten
    }

    /// Leader stickiness (dissertation 4.2.3 and 9.6): a node that has a live leader grants no
    /// votes.
    fn reject_disruptive_vote(&mut self, from: NodeId, vote: Vote) {
        if let Role::Leader(leader) = &mut self.role {
            // The candidate either does not know the leader or has a higher term. An append
            // resolves both cases.
            leader.force_append(from);
        }
        if vote.pre {
            let reply = VoteReply { term: self.term(), pre: true, granted: false };
            self.send_after_term_change(from, Message::VoteReply(reply));
        }
    }

    /// The election restriction (§5.4.1): the candidate's log must be at least as up-to-date as
    /// every entry that this node has acknowledged.
    fn is_up_to_date(&self, vote: Vote) -> bool {
        self.log.is_behind_or_equal(vote.last_term, vote.last_index)
            && self.covers_discarded_log(vote.last_term, vote.last_index)
    }

    /// A node votes for at most one candidate per term (§5.2). A pre-vote only needs a newer term.
    fn may_vote(&self, candidate: NodeId, vote: Vote) -> bool {
        if vote.pre {
            return vote.term > self.term();
        }
        if mutants::is(Mutant::VotesTwice) {
            return vote.term == self.term();
        }
        vote.term == self.term() && self.hard_state.voted_for.is_none_or(|node| node == candidate)
    }

    pub(super) fn handle_vote_reply(&mut self, from: NodeId, reply: VoteReply) {
        // A pre-vote is for the next term, which the candidate has not started.
        let requested_term = Term(self.term().0 + u64::from(reply.pre));
        let membership = self.memberships.current().clone();
        let Role::Candidate(candidate) = &mut self.role else { return };
        if candidate.pre != reply.pre || (reply.granted && reply.term != requested_term) {
            return;
        }
        candidate.votes.insert_new(from, reply.granted);
        let pre = candidate.pre;
        let vote = |voter| candidate.votes.get(&voter).copied();
        // An unreachable voter that has not replied counts as a rejection.
        let result_without_unreachable = membership.tally(|voter| match vote(voter) {
            None if self.unreachable.contains(&voter) => Some(false),
            received => received,
        });
        match membership.tally(vote) {
            VoteResult::Won if pre => return self.campaign(Campaign::Election),
            VoteResult::Won => return self.become_leader(),
            VoteResult::Lost => self.role = Role::Follower,
            VoteResult::Pending => {}
        }
        if !pre && result_without_unreachable == VoteResult::Lost {
            // Split vote: only unreachable voters could still decide it. Retry soon, but count
            // their votes if they arrive.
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

    /// Flushes the member and acknowledges its writes.
    fn settle(raft: &mut Raft) {
        let mut effects = Vec::new();
        raft.flush(&mut effects);
        for effect in effects {
            if let Effect::Persist(persist) = effect {
                raft.handle_persisted(persist.ticket);
            }
        }
    }

    /// The two surviving members of three campaign simultaneously, and each votes for itself.
    #[test]
    fn split_vote_with_unreachable_voter_is_retried_early() {
        let [me, other, down] = [1, 2, 3].map(NodeId);
        let members = Membership::of([me, other, down].map(|node| (node, Bytes::new())));
        let config = Config::new(me);
        let mut raft = Raft::new(config, Restored::bootstrapped(members), 0, 1);
        raft.handle_node_down(down);
        let now_ms = 2 * config.election_ms;
        raft.tick(now_ms);
        settle(&mut raft);
        let term = Term(raft.term().0 + 1);
        raft.receive(other, Message::VoteReply(VoteReply { term, pre: true, granted: true }));
        settle(&mut raft);
        assert_eq!(raft.term(), term, "the pre-vote was won");
        assert!(now_ms + config.election_ms <= raft.deadline_ms().unwrap());

        raft.receive(other, Message::VoteReply(VoteReply { term, pre: false, granted: false }));
        assert!(raft.deadline_ms().unwrap() <= now_ms + config.election_ms / 2);
        // A vote from the unreachable node still decides the election.
        raft.receive(down, Message::VoteReply(VoteReply { term, pre: false, granted: true }));
        assert!(raft.is_leader());
    }
}
