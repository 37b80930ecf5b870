//! Linearizable reads with ReadIndex (§8; dissertation 6.4).
//!
//! The leader records its commit index and confirms with a quorum that it is still the leader. The
//! reads may be served once that index is applied. One confirmation round is in flight at a time,
//! and reads that arrive meanwhile share the next one. Followers batch their reads in the same way,
//! and request one read index per batch from the leader.

use std::collections::VecDeque;

use super::{Raft, Role};
use crate::effect::{Effect, ReadId};
use crate::ids::{Index, NodeId};
use crate::message::{Confirm, Message, ReadIndex, ReadIndexReply, StepDown};
use crate::mutants::{self, Mutant};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Reads {
    /// Reads that wait for the next round.
    waiting: ReadBatch,
    round: u64,
    /// Round number `round`, until a quorum has confirmed it.
    in_flight: Option<ConfirmationRound>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct ConfirmationRound {
    /// The read index: the commit index at the start of the round.
    index: Index,
    reads: ReadBatch,
}

/// The reads that share a confirmation round.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct ReadBatch {
    local: Vec<ReadId>,
    remote: Vec<FollowerRequest>,
}

/// A follower's request for the read index of one of its batches.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct FollowerRequest {
    follower: NodeId,
    batch: u64,
}

impl ReadBatch {
    fn is_empty(&self) -> bool {
        self.local.is_empty() && self.remote.is_empty()
    }
}

impl Reads {
    pub(super) fn is_waiting(&self) -> bool {
        self.in_flight.is_some() || !self.waiting.is_empty()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct RemoteReads {
    waiting: Vec<ReadId>,
    /// The newest batch number. It starts at a random value in each incarnation.
    batch: u64,
    requested: VecDeque<RequestedBatch>,
}

/// The reads of a follower that wait for the leader's reply.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct RequestedBatch {
    batch: u64,
    reads: Vec<ReadId>,
}

impl RemoteReads {
    pub(super) fn new(seed: u64) -> Self {
        Self { waiting: Vec::new(), batch: seed, requested: VecDeque::new() }
    }
}

impl Raft {
    /// Starts a linearizable read on any member. The result is [`Effect::ReadReady`] or
    /// [`Effect::ReadFailed`].
    pub fn read(&mut self, read: ReadId) {
        let knows_leader = self.leader.is_some() && !self.poisoned;
        match &mut self.role {
            Role::Leader(leader) => leader.reads.waiting.local.push(read),
            _ if knows_leader => self.remote_reads.waiting.push(read),
            _ => self.effects.push(Effect::ReadFailed { reads: vec![read] }),
        }
    }

    pub(super) fn handle_read_index(&mut self, from: NodeId, read: ReadIndex) {
        let is_member = self.membership().is_member(from);
        match &mut self.role {
            Role::Leader(leader) if is_member => {
                let request = FollowerRequest { follower: from, batch: read.batch };
                leader.reads.waiting.remote.push(request);
            }
            _ => self.send(from, Message::StepDown(StepDown { term: read.term })),
        }
    }

    /// Starts a confirmation round unless one is in flight. A new leader must first commit an entry
    /// of its term, because its commit index may be stale until then (§8).
    pub(super) fn start_reads(&mut self) {
        let commit = self.commit();
        let Role::Leader(leader) = &mut self.role else { return };
        let reads = &mut leader.reads;
        let mut is_ready = commit >= leader.term_start;
        is_ready |= mutants::is(Mutant::ReadsTooEarly);
        if reads.waiting.is_empty() || reads.in_flight.is_some() || !is_ready {
            return;
        }
        reads.round += 1;
        reads.in_flight =
            Some(ConfirmationRound { index: commit, reads: std::mem::take(&mut reads.waiting) });
        self.send_confirms();
        self.finish_reads();
    }

    fn send_confirms(&mut self) {
        let Role::Leader(leader) = &self.role else { return };
        let confirm = Confirm { term: self.hard_state.term, round: leader.reads.round };
        let missing: Vec<NodeId> = leader
            .peers
            .iter()
            .filter(|(node, progress)| {
                self.membership().is_voter(*node) && progress.confirmed_round < confirm.round
            })
            .map(|(node, _)| *node)
            .collect();
        for to in missing {
            self.send(to, Message::Confirm(confirm));
        }
    }

    pub(super) fn resend_confirms(&mut self) {
        let Role::Leader(leader) = &self.role else { return };
        if leader.reads.in_flight.is_some() {
            self.send_confirms();
            // The voters that have not replied may have been removed since.
            if !mutants::is(Mutant::ReadsWaitForTheGone) {
                self.finish_reads();
            }
        }
    }

    pub(super) fn handle_confirm(&mut self, from: NodeId, confirm: Confirm) {
        if self.follow(from) {
            self.send_after_term_change(from, Message::ConfirmReply(confirm));
        }
    }

    pub(super) fn handle_confirm_reply(&mut self, from: NodeId, confirm: Confirm) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.peer(from) else { return };
        progress.reachable = true;
        progress.confirmed_round = progress.confirmed_round.max(confirm.round);
        if mutants::is(Mutant::AnyRoundConfirms) {
            progress.confirmed_round = u64::MAX;
        }
        self.finish_reads();
    }

    /// Completes the round in flight if a quorum has confirmed it.
    fn finish_reads(&mut self) {
        let Role::Leader(leader) = &self.role else { return };
        let me = self.node();
        let round = leader.reads.round;
        let confirmed_round = self.membership().reached(|voter| {
            if voter == me {
                round
            } else {
                leader.progress(voter).map_or(0, |progress| progress.confirmed_round)
            }
        });
        let skips_quorum = mutants::is(Mutant::ReadsUnconfirmed);
        if confirmed_round < round && !skips_quorum {
            return;
        }
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(ConfirmationRound { index, reads }) = leader.reads.in_flight.take() else {
            return;
        };
        if !reads.local.is_empty() {
            self.effects.push(Effect::ReadReady { reads: reads.local, index });
        }
        let term = self.term();
        for FollowerRequest { follower, batch } in reads.remote {
            self.send(follower, Message::ReadIndexReply(ReadIndexReply { term, batch, index }));
        }
    }

    /// Fails the local reads of a leader that stepped down. Followers fail theirs when they lose
    /// the leader.
    pub(super) fn fail_reads(&mut self, reads: Reads) {
        let mut local = reads.waiting.local;
        if let Some(round) = reads.in_flight {
            local.extend(round.reads.local);
        }
        if !local.is_empty() {
            self.effects.push(Effect::ReadFailed { reads: local });
        }
    }

    /// Requests one read index for all waiting reads, unless a request is in flight.
    pub(super) fn flush_remote_reads(&mut self) {
        if self.is_leader() {
            return;
        }
        let Some(leader) = self.leader else { return };
        let reads = &mut self.remote_reads;
        if reads.waiting.is_empty() || !reads.requested.is_empty() {
            return;
        }
        reads.batch = reads.batch.wrapping_add(1);
        let waiting = std::mem::take(&mut reads.waiting);
        reads.requested.push_back(RequestedBatch { batch: reads.batch, reads: waiting });
        let message = ReadIndex { term: self.hard_state.term, batch: reads.batch };
        self.send(leader, Message::ReadIndex(message));
        self.deadline_ms = Some(self.now_ms + self.config.election_ms);
    }

    pub(super) fn handle_read_index_reply(&mut self, reply: ReadIndexReply) {
        let reads = &mut self.remote_reads;
        let Some(requested) = reads.requested.pop_front_if(|oldest| oldest.batch == reply.batch)
        else {
            return;
        };
        if self.leader.is_some() && !self.is_leader() {
            self.deadline_ms = None;
        }
        self.effects.push(Effect::ReadReady { reads: requested.reads, index: reply.index });
    }

    /// Fails a follower's reads after a leader change or a timeout. The caller may retry them.
    pub(super) fn fail_remote_reads(&mut self) {
        let reads = &mut self.remote_reads;
        let mut failed = std::mem::take(&mut reads.waiting);
        failed.extend(reads.requested.drain(..).flat_map(|requested| requested.reads));
        if !failed.is_empty() {
            self.effects.push(Effect::ReadFailed { reads: failed });
        }
    }
}
