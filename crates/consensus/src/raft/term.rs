//! Term rules (§5.1) and message dispatch. Every message is checked against the current term first.

use std::cmp::Ordering;

use super::{Raft, Role};
use crate::ids::{Index, NodeId, Term};
use crate::message::{AppendOutcome, AppendReply, Message, VoteReply};
use crate::mutants::{self, Mutant};

impl Raft {
    /// Handles a message from another member. Messages may be late, duplicated or reordered. A
    /// message from before a forced recovery is ignored.
    pub fn receive(&mut self, from: NodeId, message: Message) {
        if self.poisoned || message.term().generation() < self.term().generation() {
            return;
        }
        match message.term().cmp(&self.term()) {
            Ordering::Less => self.handle_stale(from, &message),
            Ordering::Equal => self.handle(from, message),
            Ordering::Greater => {
                self.handle_newer(from, &message);
                self.handle(from, message);
            }
        }
    }

    /// Adopts a newer term and becomes a follower.
    ///
    /// Vote requests are left to `handle_vote`, which applies leader stickiness first. A granted
    /// pre-vote carries a term that no node has entered yet.
    fn handle_newer(&mut self, from: NodeId, message: &Message) {
        match message {
            Message::Vote(_) => {}
            Message::VoteReply(reply) if reply.granted => {}
            Message::VoteReply(_) if mutants::is(Mutant::RefusalIgnored) => {}
            Message::Append(_)
            | Message::Snapshot(_)
            | Message::Confirm(_)
            | Message::TimeoutNow(_) => self.become_follower(message.term(), Some(from)),
            _ => self.become_follower(message.term(), None),
        }
    }

    /// Rejects a request from an older term, so that the sender learns the current one.
    fn handle_stale(&mut self, from: NodeId, message: &Message) {
        match message {
            Message::Vote(vote) => {
                let reply = VoteReply { term: self.term(), pre: vote.pre, granted: false };
                self.send_after_term_change(from, Message::VoteReply(reply));
            }
            Message::VoteReply(reply) if reply.pre => self.handle_vote_reply(from, *reply),
            Message::Append(append) => self.reject_stale(from, append.prev_index),
            Message::Snapshot(offer) => self.reject_stale(from, offer.snapshot.index),
            Message::Confirm(_) => self.reject_stale(from, self.log.last()),
            _ => {}
        }
    }

    fn reject_stale(&mut self, from: NodeId, prev_index: Index) {
        let hint_index = self.log.last();
        let hint_term = self.log.last_term();
        let outcome = AppendOutcome::Rejected { prev_index, hint_index, hint_term };
        let reply = AppendReply { term: self.term(), outcome, commit: self.commit() };
        self.send_after_term_change(from, Message::AppendReply(reply));
    }

    fn handle(&mut self, from: NodeId, message: Message) {
        match message {
            Message::Vote(vote) => self.handle_vote(from, vote),
            Message::VoteReply(reply) => self.handle_vote_reply(from, reply),
            Message::Append(append) => self.handle_append(from, append),
            Message::AppendReply(reply) => self.handle_append_reply(from, reply),
            Message::Snapshot(offer) => self.handle_offer(from, offer),
            Message::Confirm(confirm) => self.handle_confirm(from, confirm),
            Message::ConfirmReply(confirm) => self.handle_confirm_reply(from, confirm),
            Message::ReadIndex(read) => self.handle_read_index(from, read),
            Message::ReadIndexReply(reply) => self.handle_read_index_reply(reply),
            Message::TimeoutNow(timeout_now) => self.handle_timeout_now(from, timeout_now),
            Message::StepDown(_) => self.handle_step_down(from),
        }
    }

    /// Accepts `leader` as the leader of the current term. Stops the group and returns false if
    /// this node is the leader too.
    pub(super) fn follow(&mut self, leader: NodeId) -> bool {
        if self.is_leader() {
            self.poison("two leaders in one term");
            return false;
        }
        if self.leader != Some(leader) {
            self.become_follower(self.term(), Some(leader));
        }
        true
    }

    /// Becomes a follower in `term`. Without a leader, arms the election timer.
    pub(super) fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        let forgets_vote = mutants::is(Mutant::ForgetsVote);
        if term > self.term() || forgets_vote {
            self.set_term_and_vote(term, None);
        }
        if self.is_leader() {
            self.end_leadership();
        }
        self.role = Role::Follower;
        self.ack = None;
        self.fail_remote_reads();
        self.leader = leader;
        match leader {
            // No election timer is needed: the host monitors the leader's node.
            Some(_) => self.deadline_ms = None,
            None => self.arm_election(),
        }
    }

    /// Handles the loss of the leader. The failure detector has already waited an election timeout,
    /// or the leader announced it, so the election is scheduled early.
    pub(super) fn lose_leader(&mut self) {
        let lost = self.leader;
        self.become_follower(self.term(), None);
        self.arm_election_soon(lost);
    }

    pub(super) fn clear_leader(&mut self) {
        self.leader = None;
        self.ack = None;
        self.fail_remote_reads();
    }

    fn handle_step_down(&mut self, from: NodeId) {
        if self.leader == Some(from) && !self.is_leader() {
            self.lose_leader();
        }
    }
}
