//! Log compaction and snapshot installation (§7).
//!
//! A follower whose next entry was compacted needs a snapshot. The leader only offers it. The
//! follower's host downloads it in resumable chunks, so the core never tracks the transfer.
//!
//! An installation can take much longer than the interval between the leader's snapshots. The
//! follower therefore finishes it before it accepts another offer. It then continues from the
//! leader's log, or with a newer snapshot if that log is compacted.

use super::Raft;
use crate::effect::{Effect, Ticket};
use crate::ids::{Index, NodeId};
use crate::message::{SnapshotMeta, SnapshotOffer};
use crate::mutants::internal::InternalMutant;
use crate::mutants::{self, Mutant};

impl Raft {
    /// Returns the metadata for a snapshot of the state at the applied index `index`, or `None` if
    /// the log is compacted past it.
    #[must_use]
    pub fn snapshot_meta(&self, index: Index) -> Option<SnapshotMeta> {
        let term = self.log.term(index)?;
        Some(SnapshotMeta {
            index,
            term,
            membership: self.memberships.at(index).membership.clone(),
        })
    }

    /// Returns the last index that the newest snapshot covers.
    #[must_use]
    pub fn snapshot_index(&self) -> Index {
        self.snapshot.as_ref().map_or(Index::ZERO, |snapshot| snapshot.index)
    }

    /// Reports that a local snapshot is durable, and compacts the log up to `through`. The host
    /// keeps some covered entries, so that a slightly lagging follower does not need the snapshot.
    pub fn handle_snapshotted(&mut self, snapshot: SnapshotMeta, through: Index) {
        if self.poisoned || snapshot.index < self.snapshot_index() {
            return;
        }
        let through = through.min(snapshot.index).min(self.settled());
        self.snapshot = Some(snapshot);
        self.log.compact(through);
        self.memberships.compact(through);
    }

    /// Resumes a snapshot installation that a restart interrupted. As after a download, the node
    /// sends no acknowledgement or vote until the returned ticket is durable.
    ///
    /// Call it before any other input, on a log without entries after the snapshot.
    pub fn resume_install(&mut self) -> Ticket {
        let index = self.snapshot_index();
        debug_assert_eq!(index, self.log.last(), "the log starts after the snapshot");
        self.log.clear_durable();
        self.persist_reset(index)
    }

    /// Returns true from [`Effect::Install`] or [`resume_install`](Self::resume_install) until the
    /// ticket is durable.
    #[must_use]
    pub fn is_installing(&self) -> bool {
        self.log.durable() < self.log.base()
    }

    /// Reports whether the current installation is unable to continue. While it is, this member
    /// accepts newer snapshots, which may need less disk space.
    pub fn set_install_blocked(&mut self, is_blocked: bool) {
        self.is_install_blocked = is_blocked;
    }

    pub(super) fn wants_newer_snapshot(&self) -> bool {
        self.is_install_blocked && self.is_installing()
    }

    pub(super) fn handle_offer(&mut self, from: NodeId, offer: SnapshotOffer) {
        if !self.follow(from) {
            return;
        }
        let snapshot = offer.snapshot;
        let is_busy = self.is_installing()
            && !self.wants_newer_snapshot()
            && !mutants::internal::is(InternalMutant::InstallSuperseded);
        if self.covers(&snapshot) || is_busy {
            self.acknowledge(from, self.commit(), true);
        } else {
            self.effects.push(Effect::Fetch { from, snapshot });
        }
    }

    /// Reports that a snapshot is downloaded and verified. It is installed unless the log has
    /// caught up meanwhile.
    pub fn handle_fetched(&mut self, snapshot: SnapshotMeta) {
        if self.poisoned || self.is_leader() {
            return;
        }
        let installs_always = mutants::is(Mutant::OldSnapshotInstalled);
        if !self.covers(&snapshot) || installs_always {
            self.install(snapshot);
        }
        if let Some(leader) = self.leader {
            self.acknowledge(leader, self.commit(), true);
        }
    }

    /// Returns true if the log already has every entry that the snapshot covers. If so, advances
    /// the commit index to the snapshot.
    fn covers(&mut self, snapshot: &SnapshotMeta) -> bool {
        if self.log.matches(snapshot.index, snapshot.term) {
            self.learn_commit(snapshot.index);
        }
        snapshot.index <= self.commit()
    }

    /// Replaces the whole log with the snapshot, because no entry is known to match it (§7).
    fn install(&mut self, snapshot: SnapshotMeta) {
        // A pending term or vote change must not be discarded with the entries.
        self.flush_persist();
        let index = snapshot.index;
        let term = snapshot.term;
        let keeps_suffix = mutants::is(Mutant::SuffixKept);
        if keeps_suffix && index < self.log.last() {
            self.log.compact(index)
        } else {
            self.log.reset(index, term)
        }
        self.memberships.reset(index, snapshot.membership.clone());
        self.hard_state.commit = index;
        self.is_install_blocked = false;
        self.snapshot = Some(snapshot.clone());
        let ticket = self.persist_reset(index);
        self.effects.push(Effect::Install { ticket, snapshot });
        self.announce_membership();
    }
}
