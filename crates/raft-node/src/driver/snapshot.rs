//! Log compaction, snapshot fetching, and disk reads for lagging followers.

use std::ops::RangeInclusive;

use consensus::{GroupId, Index, NodeId, SnapshotMeta, Ticket};
use runtime::Spawn as _;
use storage::{Entry, ReadError, Write};
use tokio::time::Duration;

use super::Driver;
use crate::apply::{ApplyInput, UnsavedSnapshot};
use crate::inbox::{Input, Snapshotted, send_to_driver};
use crate::snapshots::compaction::Compaction;
use crate::snapshots::download::{Offer, download};
use crate::snapshots::retained::kept_by_compaction;
use crate::state_machine::FetchedSnapshot;

/// Delay before retrying a failed read.
const LOAD_RETRY_DELAY: Duration = Duration::from_millis(500);

/// A snapshot from the leader, held until Raft decides whether to install it.
pub(super) struct ReceivedSnapshot {
    snapshot: SnapshotMeta,
    body: FetchedSnapshot,
}

impl Driver {
    /// Compacts the log behind a new snapshot. A group with other members keeps the entries since
    /// the previous snapshot for followers that lag a little, unless the disk is full or damaged.
    pub(super) fn handle_snapshotted(&mut self, snapshotted: Snapshotted) {
        let Snapshotted { group, snapshot, keep, bytes } = snapshotted;
        let Some(raft) = self.multi.group(group) else { return };
        let previous = raft.snapshot_index();
        let is_damaged = !self.disk.wal().damaged_segments().is_empty();
        if snapshot.index < previous || (snapshot.index == previous && !is_damaged) {
            // A newer fetched snapshot has superseded this one, and the log does not reach it yet.
            return;
        }
        let is_alone = raft.membership().members().len() == 1;
        let is_full = self.disk.wal().stats().disk_full;
        let through = if is_alone || is_full || is_damaged {
            snapshot.index
        } else {
            self.keep_log_for_catch_up(group, previous, bytes)
        };
        let Some(raft) = self.multi.touch(group) else { return };
        raft.handle_snapshotted(snapshot, through);
        if through < raft.snapshot_index() {
            let compaction = Compaction::new(group, raft.snapshot_index(), keep.clone());
            self.deferred_compactions.defer(compaction);
        }
        if through > Index::ZERO {
            let keep = kept_by_compaction(keep, through);
            let keep = self.pins.extend(self.disk.wal(), group, through, keep);
            let bytes = 64 + 20 * keep.len();
            self.disk.queue_write(Write::Compact { group, through, keep }, bytes);
        }
    }

    /// Reads entries from disk for a follower that is behind the cache.
    pub(super) fn load(
        &mut self,
        group: GroupId,
        entries: RangeInclusive<Index>,
        max_bytes: usize,
    ) {
        let wal = self.disk.wal().clone();
        let inbox = self.inputs.clone();
        let from = *entries.start();
        // Voters must catch up from the log at full speed, so only reads for learners are throttled.
        let is_for_learner = self.multi.group(group).is_some_and(|raft| {
            !raft.membership().learners.is_empty() && !raft.is_loading_for_voter()
        });
        let throttle = is_for_learner.then(|| self.transport.send_throttle().clone());
        self.tasks.spawn_until("load_entries", self.stop.clone(), async move {
            let read = runtime::spawn_blocking("read_for_follower", move || {
                wal.read(group, from, max_bytes)
            })
            .await;
            let read = match read {
                Ok(Ok(read)) => read,
                Ok(Err(error)) => {
                    tracing::error!(%group, %from, %error, "cannot read log entries for a \
                        follower");
                    if matches!(error, ReadError::Corrupt { .. }) {
                        return send_to_driver(&inbox, Input::Failed { group }).await;
                    }
                    Vec::new()
                }
                Err(_stopping) => return,
            };
            let fits = |entry: &Entry| entries.contains(&entry.index);
            let mut entries: Vec<Entry> = read.into_iter().filter(fits).collect();
            truncate_to_cost(&mut entries, max_bytes);
            if let Some(throttle) = throttle {
                throttle.take(entries.iter().map(Entry::cost).sum()).await;
            }
            if entries.is_empty() {
                // Raft requests the entries again immediately.
                tokio::time::sleep(LOAD_RETRY_DELAY).await;
            }
            send_to_driver(&inbox, Input::Loaded { group, from, entries }).await;
        });
    }

    /// Fetches a snapshot from the leader, unless the group is already fetching one.
    pub(super) fn fetch(&mut self, group: GroupId, from: NodeId, snapshot: SnapshotMeta) {
        let running = self.fetching.get(&group).is_some_and(|fetch| !fetch.is_finished());
        if running {
            return;
        }
        let Some(raft) = self.multi.group(group) else { return };
        let offer = Offer { group, from, snapshot, commit: raft.commit() };
        let transport = self.transport.clone();
        let inbox = self.inputs.clone();
        let fetch = self.tasks.spawn_essential("fetch_snapshot", async move {
            match download(&transport, offer).await {
                Ok((snapshot, body)) => {
                    send_to_driver(&inbox, Input::Fetched { group, snapshot, body }).await;
                }
                // The leader offers this snapshot or a newer one again.
                Err(error) => tracing::warn!(%group, %from, %error, "cannot fetch the snapshot"),
            }
        });
        self.fetching.insert(group, fetch);
    }

    pub(super) fn handle_fetched(
        &mut self,
        group: GroupId,
        snapshot: SnapshotMeta,
        body: FetchedSnapshot,
    ) {
        let Some(raft) = self.multi.touch(group) else { return };
        self.fetched.insert(group, ReceivedSnapshot { snapshot: snapshot.clone(), body });
        raft.handle_fetched(snapshot);
        self.flush();
        // Drop the snapshot if Raft did not install it.
        self.fetched.remove(&group);
    }

    pub(super) fn install(&mut self, group: GroupId, ticket: Ticket, snapshot: SnapshotMeta) {
        let fetched =
            self.fetched.remove(&group).expect("a snapshot is fetched before it is installed");
        debug_assert_eq!(fetched.snapshot, snapshot);
        self.disk.block_writes(group, ticket);
        let file = UnsavedSnapshot { ticket, snapshot, body: fetched.body };
        self.send_to_apply(ApplyInput::Install { group, file });
    }
}

/// Keeps at least one entry. The WAL limits a read by its payloads, but a follower admits an append by
/// its cost, which is much higher for small entries.
fn truncate_to_cost(entries: &mut Vec<Entry>, max_bytes: usize) {
    let mut cost = 0;
    let first_excess = entries.iter().position(|entry| {
        cost += entry.cost();
        cost > max_bytes
    });
    if let Some(position) = first_excess {
        entries.truncate(position.max(1));
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use consensus::Term;

    use super::*;

    #[test]
    fn loaded_entries_are_limited_by_cost_but_never_to_none() {
        let entry = |index| Entry::command(Term(1), Index(index), Bytes::from_static(b"x"));
        let cost = entry(1).cost();
        for (max_bytes, expected) in [(0, 1), (3 * cost + 1, 3), (10 * cost, 10)] {
            let mut entries: Vec<_> = (1..=10).map(entry).collect();
            truncate_to_cost(&mut entries, max_bytes);
            assert_eq!(entries.len(), expected);
        }
    }
}
