//! Leader state: proposals, the commit rule, append replies and check-quorum.

use bytes::Bytes;

use super::read::Reads;
use super::transfer::Transfer;
use super::{Raft, Role};
use crate::entry::{Entry, EntryKind};
use crate::ids::{Index, NodeId, Term};
use crate::membership::Membership;
use crate::message::{AppendOutcome, AppendReply, Message, StepDown};
use crate::mutants::{self, Mutant};
use crate::node_set::NodeMap;
use crate::progress::{Mode, Progress};
use crate::quorum::VoteResult;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Leader {
    /// The first entry of the term.
    pub(super) term_start: Index,
    /// Replication progress of every other member.
    pub(super) peers: NodeMap<Progress>,
    pub(super) reads: Reads,
    pub(super) transfer: Option<Transfer>,
    /// First index of the outstanding [`Effect::Load`](crate::Effect::Load). `loaded` holds its
    /// result until the next flush.
    pub(super) loading: Option<Index>,
    pub(super) loaded: Vec<Entry>,
}

/// The log position of accepted proposals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proposed {
    /// Term of the entries. If another term is committed at one of their indexes, that proposal was
    /// lost.
    pub term: Term,
    /// Index of the first entry. The others follow consecutively.
    pub first: Index,
}

/// A rejected proposal. Nothing was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeRefused {
    /// Only the leader accepts proposals.
    #[error("this node is not the leader; send the request to the leader")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// A leadership transfer is in progress.
    #[error("a leadership transfer is in progress; retry shortly")]
    Transferring,
    /// The limit on uncommitted bytes is reached.
    #[error("too many proposals are waiting to be committed; retry later")]
    Overloaded,
}

impl Leader {
    pub(super) fn peer(&mut self, node: NodeId) -> Option<&mut Progress> {
        self.peers.get_mut(&node)
    }

    pub(super) fn progress(&self, node: NodeId) -> Option<&Progress> {
        self.peers.get(&node)
    }

    /// Marks `node` as reachable and forces an append to it.
    pub(super) fn force_append(&mut self, node: NodeId) {
        if let Some(progress) = self.peer(node) {
            progress.reachable = true;
            progress.check_receipt();
        }
    }

    /// Retransmits to `node`, if it is reachable.
    pub(super) fn retransmit(&mut self, node: NodeId) {
        if let Some(progress) = self.peer(node).filter(|progress| progress.reachable) {
            progress.retransmit();
        }
    }

    pub(super) fn handle_unreachable(&mut self, node: NodeId) {
        if let Some(progress) = self.peer(node) {
            progress.reachable = false;
        }
    }
}

impl Raft {
    /// Becomes the leader and appends the no-op entry that starts its term (§5.2, §8).
    pub(super) fn become_leader(&mut self) {
        let me = self.node();
        let term_start = self.log.last().next();
        let peers = self
            .membership()
            .members()
            .into_iter()
            .filter(|node| *node != me)
            .map(|node| (node, Progress::new(term_start, !self.unreachable.contains(&node))))
            .collect();
        self.role = Role::Leader(Box::new(Leader {
            term_start,
            peers,
            reads: Reads::default(),
            transfer: None,
            loading: None,
            loaded: Vec::new(),
        }));
        self.leader = Some(me);
        self.deadline_ms = None;
        self.append_own(EntryKind::Blank, Bytes::new());
        self.advance_commit();
    }

    /// Appends `payloads` to the log as consecutive commands.
    ///
    /// # Errors
    ///
    /// Fails if this node is not the leader, is transferring leadership, or has too many
    /// uncommitted bytes.
    pub fn propose(&mut self, payloads: Vec<Bytes>) -> Result<Proposed, ProposeRefused> {
        let Role::Leader(leader) = &self.role else {
            return Err(ProposeRefused::NotLeader { leader: self.leader });
        };
        if leader.transfer.is_some() {
            return Err(ProposeRefused::Transferring);
        }
        if self.log.bytes_after(self.commit()) >= self.config.max_uncommitted_bytes {
            return Err(ProposeRefused::Overloaded);
        }
        let proposed = Proposed { term: self.term(), first: self.log.last().next() };
        for payload in payloads {
            self.append_own(EntryKind::Command, payload);
        }
        Ok(proposed)
    }

    /// Appends an entry in the current term.
    pub(super) fn append_own(&mut self, kind: EntryKind, payload: Bytes) {
        let entry = Entry { term: self.term(), index: self.log.last().next(), kind, payload };
        self.push(entry);
    }

    /// The commit rule (§5.3, §5.4.2): an entry of the current term is committed, with all entries
    /// before it, once it is durable on a quorum.
    pub(super) fn advance_commit(&mut self) {
        let Role::Leader(leader) = &self.role else { return };
        let index = self.quorum_index(leader);
        if index > self.commit() && self.may_commit_by_counting(index) {
            self.hard_state.commit = index;
            self.handle_membership_committed();
        }
    }

    /// Returns the highest index that is durable on a quorum. The leader's own log counts like a
    /// follower's: only as far as it is durable.
    fn quorum_index(&self, leader: &Leader) -> Index {
        let mut own = self.log.durable();
        if mutants::is(Mutant::LeaderCountsEarly) {
            own = self.log.last();
        }
        let reached = self.membership().reached(|voter| {
            if voter == self.node() {
                own.0
            } else {
                leader.progress(voter).map_or(0, |progress| progress.matched.0)
            }
        });
        Index(reached).min(self.log.last())
    }

    /// Counting replicas commits only entries of the current term (§5.4.2, figure 8).
    fn may_commit_by_counting(&self, index: Index) -> bool {
        if mutants::is(Mutant::CommitsOldTerms) {
            return true;
        }
        self.log.term(index) == Some(self.term())
    }

    pub(super) fn handle_append_reply(&mut self, from: NodeId, reply: AppendReply) {
        let last = self.log.last();
        let commit = self.commit();
        let snapshot_index = self.snapshot_index();
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.peer(from) else { return };
        progress.reachable = true;
        progress.recently_active = true;
        progress.acked_commit = progress.acked_commit.max(reply.commit);
        match reply.outcome {
            AppendOutcome::Matched(matched) if last < matched => {
                self.poison("a follower acknowledged entries that the leader does not have");
            }
            AppendOutcome::Matched(matched) => {
                // A follower acknowledges nothing until its snapshot is durable.
                progress.set_installing(matched == Index::ZERO && reply.commit > Index::ZERO);
                let advanced = progress.handle_matched(matched, self.log.base());
                if progress.matched >= snapshot_index {
                    progress.is_catching_up = false;
                }
                // The follower missed the last commit index, so send it again.
                if progress.acked_commit < commit.min(matched) {
                    progress.sent_commit = progress.acked_commit;
                }
                if advanced {
                    self.advance_commit();
                }
            }
            AppendOutcome::Rejected { prev_index, hint_index, hint_term } => {
                // Ignore a rejection of an append that has been superseded.
                let is_current = match progress.mode {
                    Mode::Probe => {
                        progress.next == prev_index.next()
                            || progress.checked_probe_end() == Some(prev_index)
                    }
                    Mode::Replicate => progress.matched < prev_index,
                    Mode::Snapshot(_) => false,
                };
                if is_current {
                    // A hint below the base means that the follower needs compacted entries.
                    // Probing there makes the leader offer its snapshot.
                    let ignores_base = mutants::is(Mutant::ProbesForever);
                    let possible_match = if hint_index < self.log.base() && !ignores_base {
                        hint_index
                    } else {
                        self.log.last_possible_match(hint_index, hint_term)
                    };
                    progress.probe_from(possible_match.next());
                }
            }
        }
    }

    /// Check-quorum (dissertation 6.2): the leader steps down if it cannot reach a quorum.
    pub(super) fn check_quorum(&mut self) {
        let Role::Leader(leader) = &self.role else { return };
        let me = self.node();
        let is_reachable = |voter| {
            Some(voter == me || leader.progress(voter).is_some_and(|progress| progress.reachable))
        };
        if mutants::is(Mutant::NoCheckQuorum) {
            return;
        }
        if self.membership().tally(is_reachable) != VoteResult::Won {
            self.step_down();
        }
    }

    /// Steps down and notifies the followers. Has no effect unless this node is the leader.
    pub fn step_down(&mut self) {
        if self.is_leader() {
            self.become_follower(self.term(), None);
        }
    }

    /// Drops the leader state, notifies the followers and fails pending reads.
    pub(super) fn end_leadership(&mut self) {
        let Role::Leader(leader) = std::mem::replace(&mut self.role, Role::Follower) else {
            return;
        };
        // Followers monitor only the node, which is still alive, so they need an explicit notice. A
        // leader's last entry always has its term.
        let term = self.log.last_term();
        for (node, progress) in &leader.peers {
            if progress.reachable {
                self.send(*node, Message::StepDown(StepDown { term }));
            }
        }
        self.fail_reads(leader.reads);
    }

    /// Discards what `node` has acknowledged and probes its log again. The host calls this when
    /// that node may have lost entries. It has no effect unless this node is the leader.
    pub fn reset_progress(&mut self, node: NodeId) {
        if matches!(&self.role, Role::Leader(leader) if leader.progress(node).is_some()) {
            self.clear_progress(node);
        }
    }

    /// Resets the progress of a member that has lost acknowledged entries.
    pub(super) fn clear_progress(&mut self, node: NodeId) {
        let next = self.log.last().next();
        let reachable = !self.unreachable.contains(&node);
        let Role::Leader(leader) = &mut self.role else { return };
        leader.peers.insert(node, Progress::new(next, reachable));
    }

    pub(super) fn sync_peers(&mut self, membership: &Membership) {
        let me = self.node();
        let next = self.log.last().next();
        let unreachable = &self.unreachable;
        let Role::Leader(leader) = &mut self.role else { return };
        leader.peers.retain(|node, _| membership.is_member(*node));
        for node in membership.members() {
            if node != me && leader.progress(node).is_none() {
                let progress = Progress::new(next, !unreachable.contains(&node));
                leader.peers.insert(node, progress);
            }
        }
    }
}
