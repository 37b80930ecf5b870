//! Membership changes (§6). The newest membership in the log is in effect, committed or not.

use std::sync::Arc;

use super::{Raft, Role};
use crate::effect::Effect;
use crate::entry::{Entry, EntryKind};
use crate::ids::{GroupId, Index, NodeId};
use crate::membership::{Change, ChangeError, Membership};
use crate::message::{Message, TimeoutNow};
use crate::mutants::{self, Mutant};
use crate::send_budget::SendBudgets;

/// A membership with the index of the entry or snapshot that holds it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct LoggedMembership {
    pub(super) index: Index,
    pub(super) membership: Arc<Membership>,
}

/// The membership at the log's base and all later ones.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Memberships {
    /// Oldest first, and never empty.
    history: Vec<LoggedMembership>,
}

impl Memberships {
    pub(super) fn new(restored: Vec<(Index, Arc<Membership>)>) -> Self {
        let mut history: Vec<_> = restored
            .into_iter()
            .map(|(index, membership)| LoggedMembership { index, membership })
            .collect();
        if history.is_empty() {
            history.push(LoggedMembership { index: Index::ZERO, membership: Arc::default() });
        }
        Self { history }
    }

    fn newest(&self) -> &LoggedMembership {
        self.history.last().expect("the membership history is never empty")
    }

    pub(super) fn current(&self) -> &Arc<Membership> {
        if mutants::is(Mutant::MembershipLate) {
            return &self.history[self.history.len().saturating_sub(2)].membership;
        }
        &self.newest().membership
    }

    pub(super) fn current_index(&self) -> Index {
        self.newest().index
    }

    /// Iterates over the membership in effect at `index` and all later ones.
    fn since(&self, index: Index) -> impl Iterator<Item = &Arc<Membership>> {
        self.history[self.position_at(index)..].iter().map(|logged| &logged.membership)
    }

    /// Returns the membership in effect at `index`.
    pub(super) fn at(&self, index: Index) -> &LoggedMembership {
        &self.history[self.position_at(index)]
    }

    fn position_at(&self, index: Index) -> usize {
        self.history.partition_point(|logged| logged.index <= index).saturating_sub(1)
    }

    /// Drops the memberships from index `from` on. Returns true if the current one changed.
    fn truncate(&mut self, from: Index) -> bool {
        let keep = self.history.partition_point(|logged| logged.index < from).max(1);
        let changed = keep < self.history.len();
        self.history.truncate(keep);
        changed
    }

    pub(super) fn compact(&mut self, through: Index) {
        self.history.drain(..self.position_at(through));
    }

    pub(super) fn reset(&mut self, index: Index, membership: Arc<Membership>) {
        self.history = vec![LoggedMembership { index, membership }];
    }
}

/// A rejected membership change. Nothing was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeRefused {
    /// Only the leader accepts changes.
    #[error("this node is not the leader; send the request to the leader")]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The leader has not committed an entry of its term yet, or is transferring leadership.
    #[error("the leader is not ready for membership changes yet; retry shortly")]
    NotReady,
    /// The learner has not caught up. Promoting it could leave the group without a working quorum.
    #[error(
        "node {node} has replicated {matched} of {needed} log entries; promote it when it has \
         caught up"
    )]
    Behind {
        /// The learner.
        node: NodeId,
        /// Its match index.
        matched: Index,
        /// The index that it must reach.
        needed: Index,
    },
    /// The change is invalid for the current membership.
    #[error("{0}")]
    Invalid(#[from] ChangeError),
}

impl Raft {
    /// Proposes `changes` as one membership change, and returns the index of its entry.
    ///
    /// The change takes effect immediately. It is complete when the last [`Effect::Membership`] is
    /// committed and not joint.
    ///
    /// # Errors
    ///
    /// Fails if this node is not the leader, another change is in progress, or the change is
    /// invalid or unsafe.
    pub fn change(&mut self, changes: &[Change]) -> Result<Index, ChangeRefused> {
        self.change_since(changes, self.commit())
    }

    /// Like [`change`](Self::change), for a request that is being retried. A learner may be
    /// promoted once it has reached `commit_at_request`, the commit index at the first attempt.
    /// Under continuous writes, it might never reach the current commit index.
    ///
    /// # Errors
    ///
    /// As for [`change`](Self::change).
    pub fn change_since(
        &mut self,
        changes: &[Change],
        commit_at_request: Index,
    ) -> Result<Index, ChangeRefused> {
        let Role::Leader(leader) = &self.role else {
            return Err(ChangeRefused::NotLeader { leader: self.leader });
        };
        // The leader must first commit an entry of its term (dissertation 4.1; raft-dev, 2015).
        if leader.transfer.is_some() || self.commit() < leader.term_start {
            return Err(ChangeRefused::NotReady);
        }
        let allows_overlap = mutants::is(Mutant::SecondChange);
        if self.memberships.current_index() > self.commit() && !allows_overlap {
            return Err(ChangeError::InFlight.into());
        }
        let next = self.membership().change(changes)?;
        let needed = commit_at_request.min(self.commit());
        for change in changes {
            let Change::Promote { node } = *change else { continue };
            let matched = leader.progress(node).filter(|progress| progress.reachable);
            let matched = matched.map_or(Index::ZERO, |progress| progress.matched);
            if matched < needed {
                return Err(ChangeRefused::Behind { node, matched, needed });
            }
        }
        self.append_own(EntryKind::Membership, next.encode());
        for change in changes {
            if let Change::Renew { node } = change {
                self.clear_progress(*node);
            }
        }
        Ok(self.log.last())
    }

    /// Returns true if this node may start an election.
    ///
    /// Until its removal is committed, a removed voter may have the only log that can win. It
    /// therefore still campaigns, without counting its own vote (dissertation 4.2.2).
    pub(super) fn may_campaign(&self) -> bool {
        if !self.covers_discarded_log(self.log.last_term(), self.log.last()) {
            return false;
        }
        if mutants::is(Mutant::RemovedKeepQuiet) {
            return self.membership().is_voter(self.node());
        }
        self.memberships.since(self.commit()).any(|membership| membership.is_voter(self.node()))
    }

    /// Activates the membership in an entry that is about to be appended. Stops the group and
    /// returns false if it cannot be decoded.
    pub(super) fn activate_membership(&mut self, entry: &Entry) -> bool {
        let Some(membership) = Membership::decode(&entry.payload) else {
            self.poison("cannot decode a membership entry in the log");
            return false;
        };
        let logged = LoggedMembership { index: entry.index, membership: Arc::new(membership) };
        self.memberships.history.push(logged);
        self.announce_membership();
        true
    }

    pub(super) fn truncate_memberships(&mut self, from: Index) {
        if mutants::is(Mutant::MembershipKept) {
            return;
        }
        if self.memberships.truncate(from) {
            self.announce_membership();
        }
    }

    pub(super) fn announce_membership(&mut self) {
        let index = self.memberships.current_index();
        let membership = self.memberships.current().clone();
        self.sync_peers(&membership);
        self.effects.push(Effect::Membership { index, membership });
    }

    /// Continues a membership change once the leader has committed its entry.
    pub(super) fn handle_membership_committed(&mut self) {
        if self.commit() < self.memberships.current_index() || !self.is_leader() {
            return;
        }
        if self.membership().is_joint() {
            let next = self.membership().leave_joint();
            self.append_own(EntryKind::Membership, next.encode());
        } else if !self.membership().is_voter(self.node()) {
            self.retire();
        }
    }

    /// Returns true if this node follows a leader that is not a voter in its newest membership.
    pub(super) fn follows_non_voter(&self) -> bool {
        !self.is_leader() && self.leader.is_some_and(|leader| !self.membership().is_voter(leader))
    }

    /// Limits the time for which a follower waits for a removed leader to [retire](Self::retire).
    ///
    /// The messages of the retirement can be lost. The failure detector does not notice that while
    /// the node is alive, and unlike other former leaders, a removed one never campaigns.
    pub(super) fn arm_retirement_timeout(&mut self) {
        if self.deadline_ms.is_none() && self.follows_non_voter() {
            self.arm_election();
        }
    }

    /// Steps down after this leader's removal is committed (§6). It first sends the commit index to
    /// the followers, and TimeoutNow to the most up-to-date voter.
    fn retire(&mut self) {
        self.flush_persist();
        // This leader gets no later turn, so it ignores the budgets.
        self.flush_appends(&mut SendBudgets::default().of(GroupId(0)));
        let Role::Leader(leader) = &self.role else { return };
        let successor = leader
            .peers
            .iter()
            .filter(|(node, progress)| self.membership().is_voter(*node) && progress.reachable)
            .max_by_key(|(node, progress)| (progress.matched, *node));
        if let Some(&(to, _)) = successor {
            let last_index = self.commit();
            let last_term = self.log.term(last_index).expect("the commit index is in the log");
            let timeout_now = TimeoutNow { term: self.term(), last_index, last_term };
            self.send(to, Message::TimeoutNow(timeout_now));
        }
        self.step_down();
    }
}
