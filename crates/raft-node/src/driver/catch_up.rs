//! The driver's part in long copies: it keeps the leader's log for followers that are catching up,
//! and supplies running transfers with the current state of their groups.

use std::collections::BTreeMap;

use consensus::{GroupId, Index, NodeId, Raft};
use erased::SortErased as _;
use resilience::copy_progress::CopySubject;
use storage::SubmitError;
use tokio::sync::watch;
use tokio::time::{Duration, Instant};
use tokio_util::task::AbortOnDropHandle;

use super::Driver;

/// Interval at which the priorities and sources of running copies are updated.
const REFRESH_INTERVAL: Duration = Duration::from_millis(100);
/// A copy is complete if no snapshot is offered for this long after a backfill.
const NEXT_ROUND_TIMEOUT: Duration = Duration::from_secs(2);
/// A leader keeps up to this much log per group for followers that are catching up.
const KEPT_LOG_BYTES: u64 = 64 << 20;
/// The limit in multiples of the snapshot's size, if that is more. Beyond it, another snapshot is
/// cheaper than the log.
const KEPT_LOG_SNAPSHOTS: u64 = 2;
/// The limit for a follower that has forwarded proposals and not stored them yet. It is higher,
/// because a snapshot would lose their results.
const KEPT_LOG_BYTES_FOR_RESULTS: u64 = 1 << 30;

/// The backfills of this node.
#[derive(Default)]
pub(super) struct Backfills {
    running: BTreeMap<GroupId, RunningBackfill>,
    /// Groups whose backfill ended at this time, and whose copy may continue with another snapshot.
    ended: BTreeMap<GroupId, Instant>,
    refresh_at: Option<Instant>,
}

struct RunningBackfill {
    sources: watch::Sender<Vec<NodeId>>,
    /// The disk was full at the last refresh.
    is_blocked: bool,
    _task: AbortOnDropHandle<()>,
}

impl Backfills {
    /// Registers a backfill, and aborts that of an older snapshot.
    pub(super) fn insert(
        &mut self,
        group: GroupId,
        sources: watch::Sender<Vec<NodeId>>,
        task: AbortOnDropHandle<()>,
    ) {
        self.ended.remove(&group);
        self.running.insert(group, RunningBackfill { sources, is_blocked: false, _task: task });
    }

    pub(super) fn end(&mut self, group: GroupId) {
        self.running.remove(&group);
        self.ended.insert(group, Instant::now());
    }
}

/// Returns the members that can supply a backfill: the leader first, and unreachable ones last.
pub(super) fn backfill_sources(raft: &Raft, me: NodeId) -> Vec<NodeId> {
    let leader = raft.leader();
    let mut members = raft.membership().members();
    if let Some(leader) = leader {
        // The snapshot's membership may be older than the leader's admission.
        members.insert(leader);
    }
    let mut sources: Vec<NodeId> = members.into_iter().filter(|node| *node != me).collect();
    sources.sort_erased_by_key(|node| (!raft.is_reachable(*node), Some(*node) != leader));
    sources
}

/// Returns true if the quorum needs `receiver`. A receiver that does not name itself may be any
/// other voter.
fn is_needed(raft: &Raft, me: NodeId, receiver: Option<NodeId>) -> bool {
    match receiver {
        Some(node) => raft.is_needed_for_quorum(node),
        None => {
            let mut others = raft.membership().members().into_iter().filter(|node| *node != me);
            others.any(|node| raft.is_needed_for_quorum(node))
        }
    }
}

impl Driver {
    /// Lowers the compaction point `through`, so that the followers that are catching up or that await
    /// results can continue from the log. A follower that is too far behind needs a snapshot instead.
    pub(super) fn keep_log_for_catch_up(
        &self,
        group: GroupId,
        through: Index,
        snapshot_bytes: u64,
    ) -> Index {
        let Some(raft) = self.multi.group(group) else { return through };
        let max_bytes = KEPT_LOG_BYTES.max(KEPT_LOG_SNAPSHOTS * snapshot_bytes);
        let catching_up = raft.catch_up_positions().map(|position| (position, max_bytes));
        let status = raft.status();
        let awaiting_results = (status.peers.iter())
            .filter(|peer| peer.reachable && peer.matched >= status.base)
            .filter(|peer| self.forwards.awaits_result(group, peer))
            .map(|peer| (peer.matched, KEPT_LOG_BYTES_FOR_RESULTS));
        catching_up
            .chain(awaiting_results)
            .filter(|(position, limit)| self.disk.wal().bytes_after(group, *position) <= *limit)
            .fold(through, |through, (position, _)| through.min(position))
    }

    /// Updates the running copies, once per [`REFRESH_INTERVAL`].
    pub(super) fn refresh_copies(&mut self, now: Instant) {
        if self.backfills.refresh_at.is_some_and(|due| now < due) {
            return;
        }
        self.backfills.refresh_at = Some(now + REFRESH_INTERVAL);
        self.refresh_backfills();
        let multi = &self.multi;
        let me = multi.node();
        self.transport.priorities().refresh(now, |group, receiver| {
            multi.group(group).is_some_and(|raft| is_needed(raft, me, receiver))
        });
        self.transport.open_snapshots().expire(now);
        self.backfills.ended.retain(|group, ended_at| {
            let is_fetching = self.fetching.get(group).is_some_and(|fetch| !fetch.is_finished());
            let may_continue = now < *ended_at + NEXT_ROUND_TIMEOUT
                || is_fetching
                || multi.group(*group).is_some_and(Raft::is_installing);
            if !may_continue {
                self.transport.copies().cancel(&CopySubject::Group(group.0));
                // The next append registers the catch-up from the log again, if it continues.
                self.lag.finish_log_copy(*group);
            }
            may_continue
        });
    }

    fn refresh_backfills(&mut self) {
        if self.backfills.running.is_empty() {
            return;
        }
        let me = self.multi.node();
        // Only a newer snapshot can release the copied entries that the group has deleted since.
        let is_blocked = matches!(self.disk.wal().room_for(1, true), Err(SubmitError::DiskFull));
        for (group, backfill) in &mut self.backfills.running {
            if let Some(raft) = self.multi.group(*group) {
                backfill.sources.send_replace(backfill_sources(raft, me));
            }
            if backfill.is_blocked != is_blocked
                && let Some(raft) = self.multi.touch(*group)
            {
                backfill.is_blocked = is_blocked;
                raft.set_install_blocked(is_blocked);
            }
        }
    }

    /// Aborts the copies of a group that stops on this node.
    pub(super) fn abort_copies(&mut self, group: GroupId) {
        if let Some(fetch) = self.fetching.remove(&group) {
            fetch.abort();
        }
        self.backfills.running.remove(&group);
        self.backfills.ended.remove(&group);
        self.transport.copies().cancel(&CopySubject::Group(group.0));
    }
}
