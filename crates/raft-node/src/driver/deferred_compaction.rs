//! Compacts the log of a group up to its newest snapshot, some time after that snapshot.
//!
//! A replicated group keeps the entries since its previous snapshot for followers that lag a little.
//! The next snapshot drops them, but an idle group takes none. Each member therefore drops them after
//! a delay, without any message, so a sleeping group stays asleep.
//!
//! A leader also waits for the reachable followers. It does not wait for a member that is down, which
//! gets the snapshot when it returns, and copies only the retained entries that it lacks.

use std::collections::BTreeMap;

use consensus::{GroupId, Index, Raft};
use storage::Write;
use tokio::time::{Duration, Instant};

use super::Driver;
use crate::snapshots::compaction::Compaction;

/// The delay after a snapshot, as a percentage of the snapshot interval: 2 minutes by default. A
/// member that restarts within this time catches up from the log.
const DELAY_PERCENT: u32 = 40;
/// The delay for an older snapshot. It is short, so that a node that restarts often compacts too.
const OLD_SNAPSHOT_DELAY_PERCENT: u32 = 10;
/// Minimum interval between two checks for due compactions.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The compactions that wait for their delay or for a follower, at most one per group.
pub(super) struct DeferredCompactions {
    snapshot_interval: Duration,
    pending: BTreeMap<GroupId, PendingCompaction>,
    check_at: Instant,
}

struct PendingCompaction {
    compaction: Compaction,
    due: Instant,
}

impl DeferredCompactions {
    pub(super) fn new(snapshot_interval: Duration) -> Self {
        Self { snapshot_interval, pending: BTreeMap::new(), check_at: Instant::now() }
    }

    /// Defers the compaction for a snapshot that was just written.
    pub(super) fn defer(&mut self, compaction: Compaction) {
        let due = self.due_after(DELAY_PERCENT);
        self.pending.insert(compaction.group, PendingCompaction { compaction, due });
    }

    fn due_after(&self, percent: u32) -> Instant {
        Instant::now() + self.snapshot_interval / 100 * percent
    }
}

/// Returns true if this member has stored the log up to `through`, and so has every reachable
/// follower of which it is the leader.
fn is_replicated(raft: &Raft, through: Index) -> bool {
    let status = raft.status();
    let mut reachable = status.peers.iter().filter(|peer| peer.reachable);
    status.commit.min(status.durable) >= through && reachable.all(|peer| peer.matched >= through)
}

impl Driver {
    /// Defers a compaction for a snapshot that was written earlier, possibly before a restart.
    pub(super) fn handle_compactable(&mut self, compaction: Compaction) {
        let group = compaction.group;
        if self.multi.group(group).is_none_or(|raft| raft.snapshot_index() != compaction.through) {
            return;
        }
        let deferred = &mut self.deferred_compactions;
        let due = match deferred.pending.get(&group) {
            Some(pending) => pending.due,
            None => deferred.due_after(OLD_SNAPSHOT_DELAY_PERCENT),
        };
        deferred.pending.insert(group, PendingCompaction { compaction, due });
    }

    /// Executes the deferred compactions that are due.
    pub(super) fn compact_deferred(&mut self, now: Instant) {
        let deferred = &mut self.deferred_compactions;
        if now < deferred.check_at {
            return;
        }
        deferred.check_at = now + CHECK_INTERVAL;
        let mut ready = Vec::new();
        deferred.pending.retain(|group, pending| {
            let through = pending.compaction.through;
            // The group may have stopped, or installed a newer snapshot.
            let raft = self.multi.group(*group).filter(|raft| raft.snapshot_index() == through);
            if raft.is_some_and(|raft| now >= pending.due && is_replicated(raft, through)) {
                ready.push(*group);
            }
            raft.is_some()
        });
        for group in ready {
            if let Some(pending) = self.deferred_compactions.pending.remove(&group) {
                self.compact_to_snapshot(pending.compaction);
            }
        }
    }

    fn compact_to_snapshot(&mut self, compaction: Compaction) {
        if !compaction.has_effect(self.disk.wal()) {
            return;
        }
        let Compaction { group, through, keep } = compaction;
        let Some(raft) = self.multi.touch(group) else { return };
        let Some(snapshot) = raft.snapshot_meta(through) else { return };
        raft.handle_snapshotted(snapshot, through);
        let keep = self.pins.extend(self.disk.wal(), group, through, keep);
        let bytes = 64 + 20 * keep.len();
        self.disk.queue_write(Write::Compact { group, through, keep }, bytes);
    }
}
