//! Log replication on the leader (§5.3): batching, pipelining and retransmission.
//!
//! Appends are built only during a flush. Entries proposed together are therefore sent together,
//! and a new commit index is piggybacked on entries where possible.
//!
//! **Invariant:** the leader sends an entry again only after a rejection, a new connection or a restart
//! of the follower, or once when a probe succeeds. A timeout only checks the receipt.

use super::{Raft, Role};
use crate::effect::Effect;
use crate::entry::Entry;
use crate::ids::{Index, NodeId, Term};
use crate::log::Slice;
use crate::message::{Append, Message, SnapshotOffer};
use crate::mutants::internal::{self as mutants, InternalMutant};
use crate::progress::{Mode, Progress};
use crate::send_budget::GroupBudget;

impl Raft {
    /// Delivers the entries requested by [`Effect::Load`], starting at `from`. Pass an empty list
    /// if the read failed, and the leader requests them again.
    pub fn handle_loaded(&mut self, from: Index, entries: Vec<Entry>) {
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.loading == Some(from) {
            leader.loading = None;
            let is_in_log = |entry: &Entry| self.log.matches(entry.index, entry.term);
            if entries.iter().all(is_in_log) {
                leader.loaded = entries;
            }
        }
    }

    /// Returns true while an [`Effect::Load`] is outstanding.
    pub(crate) fn is_loading(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.loading.is_some())
    }

    pub(super) fn flush_appends(&mut self, budget: &mut GroupBudget<'_>) {
        let Role::Leader(leader) = &mut self.role else { return };
        let reachable = leader.peers.iter().filter(|(_, progress)| progress.reachable);
        let peers: Vec<NodeId> = reachable.map(|(node, _)| *node).collect();
        for peer in peers {
            while self.send_next(peer, budget) {}
        }
        if let Role::Leader(leader) = &mut self.role {
            leader.loaded = Vec::new();
        }
    }

    /// Sends the next append or snapshot offer, if any. Returns true if there may be more to send.
    fn send_next(&mut self, to: NodeId, budget: &mut GroupBudget<'_>) -> bool {
        let commit = self.commit();
        let last = self.log.last();
        let config = self.config;
        let Role::Leader(leader) = &mut self.role else { return false };
        let Some(progress) = leader.peer(to) else { return false };
        if progress.paused {
            return false;
        }
        let probe_end = progress.checked_probe_end();
        let prev_index = probe_end.unwrap_or(Index(progress.next.0 - 1));
        let awaits_snapshot = matches!(progress.mode, Mode::Snapshot(_));
        let prev_term = match self.log.term(prev_index) {
            Some(term) if !awaits_snapshot => term,
            // The entries that the follower needs next are compacted, or it was offered a snapshot.
            _ => return self.offer_snapshot(to),
        };
        let has_capacity = progress
            .in_flight
            .has_capacity(config.max_in_flight_appends, config.max_in_flight_bytes);
        let has_entries = progress.next <= last && has_capacity && probe_end.is_none();
        let needs_empty_append =
            progress.must_send || progress.sent_commit < commit.min(prev_index);
        let entries =
            if has_entries { self.entries_for(to, budget).unwrap_or_default() } else { Vec::new() };
        if entries.is_empty() && !needs_empty_append {
            return false;
        }
        let Role::Leader(leader) = &mut self.role else { return false };
        let Some(progress) = leader.peer(to) else { return false };
        budget.spend(to, record_sent(progress, &entries, commit));
        let append = Append { term: self.hard_state.term, prev_index, prev_term, commit, entries };
        self.send(to, Message::Append(append));
        true
    }

    /// Returns the next entries for a follower, or `None` if they are not in memory or must wait for
    /// the link. Requests a load if they are on disk.
    fn entries_for(&mut self, to: NodeId, budget: &mut GroupBudget<'_>) -> Option<Vec<Entry>> {
        let Role::Leader(leader) = &mut self.role else { return None };
        let next = leader.progress(to)?.next;
        if leader.loaded.first().is_some_and(|entry| entry.index == next) {
            return Some(leader.loaded.clone());
        }
        let max_bytes = budget.request(to)?.min(self.config.max_append_bytes);
        match self.log.slice(next, max_bytes) {
            Slice::Entries(entries) => Some(entries),
            Slice::Compacted => None,
            Slice::OnDisk => {
                if leader.loading.is_none() {
                    leader.loading = Some(next);
                    // The host throttles the reads for a learner, which must not delay other groups.
                    if self.memberships.current().is_voter(to) {
                        budget.reserve(to, max_bytes);
                    }
                    let through = self.log.durable();
                    self.effects.push(Effect::Load { from: next, through, max_bytes });
                }
                None
            }
        }
    }

    /// Offers the newest snapshot, unless the follower is still installing an earlier one. A
    /// follower of release 0.2.0 or older would discard that one for it.
    fn offer_snapshot(&mut self, to: NodeId) -> bool {
        let Some(snapshot) = self.snapshot.clone() else { return false };
        let Role::Leader(leader) = &mut self.role else { return false };
        let Some(progress) = leader.peer(to) else { return false };
        progress.await_snapshot(snapshot.index, self.log.base());
        let term = self.hard_state.term;
        let supersedes = mutants::is(InternalMutant::InstallSuperseded);
        let message = match progress.is_installing && !supersedes {
            // Every log matches at index 0, so the reply reports the state of the installation.
            true => Message::Append(Append {
                term,
                prev_index: Index::ZERO,
                prev_term: Term(0),
                commit: Index::ZERO,
                entries: Vec::new(),
            }),
            false => Message::Snapshot(SnapshotOffer { term, snapshot }),
        };
        self.send(to, message);
        false
    }

    /// Handles the leader's retry timer: checks the receipt at followers that have not replied since
    /// it last fired.
    pub(super) fn handle_retry_timeout(&mut self) {
        let last = self.log.last();
        let commit = self.commit();
        let Role::Leader(leader) = &mut self.role else { return };
        for progress in leader.peers.values_mut() {
            if !progress.recently_active && progress.is_waiting(last, commit) {
                progress.check_receipt();
            }
            progress.recently_active = false;
        }
        self.expire_transfer();
        self.resend_confirms();
    }

    /// Arms the retry timer while anything is outstanding. An idle leader has no timer.
    pub(super) fn arm_retry(&mut self) {
        let last = self.log.last();
        let commit = self.commit();
        let Role::Leader(leader) = &self.role else { return };
        let has_outstanding =
            leader.peers.iter().any(|(_, progress)| progress.is_waiting(last, commit))
                || leader.reads.is_waiting()
                || leader.transfer.is_some();
        if !has_outstanding {
            self.deadline_ms = None;
        } else if self.deadline_ms.is_none() {
            self.deadline_ms = Some(self.now_ms + self.config.retry_ms);
        }
    }
}

/// Returns the size of the entries.
fn record_sent(progress: &mut Progress, entries: &[Entry], commit: Index) -> usize {
    progress.must_send = false;
    progress.sent_commit = progress.sent_commit.max(commit);
    progress.paused = progress.mode == Mode::Probe;
    let Some(last) = entries.last() else { return 0 };
    let bytes = entries.iter().map(Entry::cost).sum();
    progress.in_flight.push(last.index, bytes);
    if progress.mode == Mode::Replicate {
        progress.next = last.index.next();
    }
    bytes
}
