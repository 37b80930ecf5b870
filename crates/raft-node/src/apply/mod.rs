//! The apply task. It owns the state machines, applies committed entries, replies to proposers and
//! readers, and triggers snapshots.

mod full_disk;
mod group;
mod periodic;
mod released_entries;
mod replay_budget;
pub(crate) mod snapshotter;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use consensus::{Entry, GroupId, Index, Membership, SnapshotMeta, Term, Ticket};
use storage::{ReadError, Wal};
use telemetry::metrics::Histogram;
use telemetry::trace::TraceContext;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use crate::apply::snapshotter::Snapshotter;
use crate::config::Config;
use crate::inbox::ReplySender;
use crate::snapshots::log_pins::LogPins;
use crate::snapshots::retained::{RetainedEntries, compacted_through};
use crate::state_machine::{AnyMachine, FetchedSnapshot};
use full_disk::FullDisk;
use group::GroupApplier;

/// Bytes of entries that one group applies before the next group gets its turn.
const TURN_BYTES: usize = 1 << 20;

/// Interval of the checks for groups that pin old WAL segments and for a full disk.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of snapshots per check for pinned segments. Each costs two fsyncs that compete
/// with the WAL's.
const PIN_MAX: usize = 10;

/// A callback that runs on the apply task, between two entries.
pub(crate) type Callback = Box<dyn FnOnce() + Send>;

pub(crate) enum ApplyInput {
    Start {
        group: GroupId,
        machine: RestoredMachine,
        done: oneshot::Sender<watch::Receiver<Index>>,
    },
    /// All entries up to `through` are committed. `waiters` may also wait for later entries.
    Commit {
        group: GroupId,
        through: Index,
        waiters: Vec<Waiter>,
    },
    /// Runs the callback once all entries up to `from` are applied.
    Callback {
        group: GroupId,
        from: Index,
        callback: Callback,
    },
    Install {
        group: GroupId,
        file: UnsavedSnapshot,
    },
    /// Writes a snapshot even if the state has not changed, to repair a damaged file.
    Snapshot {
        group: GroupId,
    },
    Snapshotted {
        group: GroupId,
        /// The snapshot's index and size, or `None` if it could not be written.
        written: Option<(Index, u64)>,
    },
    /// A fetched snapshot is on disk.
    Saved {
        group: GroupId,
        ticket: Ticket,
        snapshot: SnapshotMeta,
    },
    /// A fetched snapshot is installed, and its retained entries are in the log.
    InstallComplete {
        group: GroupId,
        ticket: Ticket,
    },
    /// No leader sends this node the group's entries, so its proposers must stop waiting.
    Leaderless {
        group: GroupId,
    },
    /// The group has stopped. Its files stay.
    Stopped {
        group: GroupId,
    },
    Remove {
        group: GroupId,
        done: oneshot::Sender<()>,
    },
}

impl ApplyInput {
    pub(crate) fn group(&self) -> GroupId {
        match self {
            Self::Start { group, .. }
            | Self::Commit { group, .. }
            | Self::Callback { group, .. }
            | Self::Install { group, .. }
            | Self::Snapshot { group }
            | Self::Snapshotted { group, .. }
            | Self::Saved { group, .. }
            | Self::InstallComplete { group, .. }
            | Self::Leaderless { group }
            | Self::Stopped { group }
            | Self::Remove { group, .. } => *group,
        }
    }
}

/// A fetched snapshot that has not been saved yet.
pub(crate) struct UnsavedSnapshot {
    pub(crate) ticket: Ticket,
    pub(crate) snapshot: SnapshotMeta,
    pub(crate) body: FetchedSnapshot,
}

/// A state machine restored from its snapshot.
pub(crate) struct RestoredMachine {
    pub(crate) machine: Arc<dyn AnyMachine>,
    pub(crate) applied: Index,
    pub(crate) term: Term,
    pub(crate) membership: Arc<Membership>,
    /// Set if the snapshot's retained entries are still being backfilled.
    pub(crate) installing: Option<Ticket>,
}

/// A proposer that waits for the entry with this index and term.
pub(crate) struct Waiter {
    pub(crate) index: Index,
    pub(crate) term: Term,
    pub(crate) since: Instant,
    pub(crate) reply: ReplySender,
    pub(crate) trace: Option<TraceContext>,
}

pub(crate) struct ApplyTask {
    wal: Wal,
    pins: LogPins,
    inbox: mpsc::Receiver<ApplyInput>,
    snapshotter: Snapshotter,
    snapshot_bytes: u64,
    snapshot_entries: u64,
    snapshot_interval: Duration,
    /// The number of WAL segments above which the WAL rewrites old ones.
    hot_segments: u64,
    full_disk: FullDisk,
    /// Bytes applied since the last check of the replay budget.
    unchecked_bytes: u64,
    /// The time of the last check for released entries.
    released_checked: Instant,
    groups: BTreeMap<GroupId, GroupApplier>,
    /// Groups that have more to apply than one turn allows.
    lagging: VecDeque<GroupId>,
    /// Groups whose snapshot waits for the concurrency limit.
    snapshot_queue: VecDeque<GroupId>,
    /// Groups that stopped while their snapshot was being written. The value is true if the file
    /// must be deleted.
    stopped: BTreeMap<GroupId, bool>,
    proposal_seconds: Histogram,
}

impl ApplyTask {
    pub(crate) fn new(
        config: &Config,
        wal: Wal,
        pins: LogPins,
        inbox: mpsc::Receiver<ApplyInput>,
        snapshotter: Snapshotter,
        proposal_seconds: Histogram,
    ) -> Self {
        let full_disk = FullDisk::new(config);
        Self {
            wal,
            pins,
            inbox,
            snapshotter,
            snapshot_bytes: config.snapshot_bytes,
            snapshot_entries: config.snapshot_entries,
            snapshot_interval: config.snapshot_interval,
            hot_segments: config.wal.hot_segments as u64,
            full_disk,
            unchecked_bytes: 0,
            released_checked: Instant::now(),
            groups: BTreeMap::new(),
            lagging: VecDeque::new(),
            snapshot_queue: VecDeque::new(),
            stopped: BTreeMap::new(),
            proposal_seconds,
        }
    }

    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let period = self.snapshot_interval / periodic::CHECKS_PER_INTERVAL;
        let mut interval = tokio::time::interval_at(Instant::now() + period, period);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut disk_check =
            tokio::time::interval_at(Instant::now() + DISK_CHECK_INTERVAL, DISK_CHECK_INTERVAL);
        disk_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut stopped = std::pin::pin!(stop.cancelled());
        loop {
            tokio::select! {
                biased;
                () = &mut stopped => return,
                _ = interval.tick() => self.snapshot_periodically(),
                _ = disk_check.tick() => {
                    self.snapshot_pinning();
                    self.reclaim_space();
                    self.compact_released_entries();
                }
                input = self.inbox.recv() => match input {
                    Some(input) => self.handle(input).await,
                    None => return,
                },
                () = tokio::task::yield_now(), if !self.lagging.is_empty() => {}
            }
            // Runs after every input, so that a busy inbox cannot starve these groups.
            if let Some(group) = self.lagging.pop_front() {
                self.advance(group).await;
            }
        }
    }

    async fn handle(&mut self, input: ApplyInput) {
        match input {
            ApplyInput::Start { group, machine, done } => {
                let is_snapshotting = self.stopped.remove(&group).is_some();
                let mut applier = GroupApplier::new(machine, is_snapshotting);
                applier.stored.finish_next(self.snapshotter.stored_bytes(group));
                // A new group has one entry, with its initial membership.
                let unchanged = applier.applied().max(Index(1));
                if self.wal.group(group).is_some_and(|log| log.last > unchanged) {
                    applier.stored.resume_interval();
                }
                // The group runs even if the caller was cancelled.
                let _ = done.send(applier.published());
                self.groups.insert(group, applier);
            }
            ApplyInput::Commit { group, through, waiters } => {
                // For an unknown group the waiters are dropped, which reports `Indeterminate`.
                if let Some(applier) = self.groups.get_mut(&group) {
                    applier.wait(waiters);
                    applier.commit(through);
                    self.advance(group).await;
                }
            }
            ApplyInput::Callback { group, from, callback } => {
                // For an unknown group the callback is dropped, which reports `Stopped`.
                if let Some(applier) = self.groups.get_mut(&group) {
                    applier.schedule(from, callback);
                }
            }
            ApplyInput::Install { group, file } => self.install(group, file),
            ApplyInput::Snapshot { group } => {
                if self.groups.get(&group).is_some_and(GroupApplier::has_own_state) {
                    self.snapshot(group);
                }
            }
            ApplyInput::Snapshotted { group, written } => self.handle_snapshotted(group, written),
            ApplyInput::Saved { group, ticket, snapshot } => {
                self.handle_saved(group, ticket, &snapshot);
            }
            ApplyInput::InstallComplete { group, ticket } => {
                if let Some(applier) = self.groups.get_mut(&group) {
                    applier.handle_complete(ticket);
                }
            }
            ApplyInput::Leaderless { group } => {
                if let Some(applier) = self.groups.get_mut(&group) {
                    applier.drop_waiters();
                }
            }
            ApplyInput::Stopped { group } => self.stop_group(group),
            ApplyInput::Remove { group, done } => {
                self.stop_group(group);
                if let Some(is_removed) = self.stopped.get_mut(&group) {
                    *is_removed = true;
                }
                let _ = done.send(());
            }
        }
    }

    fn stop_group(&mut self, group: GroupId) {
        let applier = self.groups.remove(&group);
        if applier.is_some_and(|applier| applier.is_snapshotting()) {
            self.stopped.insert(group, false);
        }
    }

    /// Stops a group that cannot continue on this node, so that the other members do not wait for
    /// it.
    fn fail_group(&mut self, group: GroupId) {
        self.stop_group(group);
        self.snapshotter.notify_failed(group);
    }

    /// Applies up to [`TURN_BYTES`] of committed entries.
    async fn advance(&mut self, group: GroupId) {
        let Some(applier) = self.groups.get_mut(&group) else { return };
        let Some(next) = applier.next() else { return };
        let entries = match self.wal.cached(group, next, TURN_BYTES) {
            Some(entries) => Ok(entries),
            None => read_back(&self.wal, group, next).await,
        };
        let entries = match entries {
            Ok(entries) => entries,
            Err(ReadError::Io { .. }) => Vec::new(),
            Err(ReadError::Corrupt { .. } | ReadError::UnknownGroup { .. }) => {
                return self.fail_group(group);
            }
        };
        let Some(applier) = self.groups.get_mut(&group) else { return };
        if entries.first().is_none_or(|entry| entry.index != next) {
            tracing::error!(%group, %next, "Raft group stalled: cannot read a committed entry");
            return;
        }
        let replay_bytes = applier.replay_bytes();
        applier.apply(entries, &self.proposal_seconds);
        let applied_bytes = applier.replay_bytes() - replay_bytes;
        if applier.next().is_some() && !self.lagging.contains(&group) {
            self.lagging.push_back(group);
        }
        if applier.is_due(self.snapshot_bytes, self.snapshot_entries) {
            self.snapshot(group);
        }
        self.charge_replay_budget(applied_bytes);
    }

    fn install(&mut self, group: GroupId, file: UnsavedSnapshot) {
        let Some(applier) = self.groups.get_mut(&group) else { return };
        let trusted = applier.trusted().max(compacted_through(&self.wal, group));
        if let Err(error) = applier.restore(&file.snapshot, file.body.data()) {
            // The leader runs an incompatible release. Continuing would make the replicas diverge.
            tracing::error!(%group, %error, "cannot install the leader's snapshot");
            return self.fail_group(group);
        }
        let retention =
            RetainedEntries::of(&self.wal, group, applier.retained(), file.snapshot.index, trusted);
        applier.install(file.ticket, trusted, retention);
        applier.save_fetched(file, group, &self.snapshotter);
    }

    fn handle_saved(&mut self, group: GroupId, ticket: Ticket, snapshot: &SnapshotMeta) {
        match self.groups.get_mut(&group) {
            Some(applier) => {
                applier.handle_saved(snapshot.index, group, &self.snapshotter);
                if let Some(retention) = applier.retention(ticket) {
                    self.snapshotter.notify_installed(group, ticket, snapshot, retention);
                }
            }
            None => self.handle_orphaned_snapshot(group),
        }
        self.handle_written(group);
    }

    /// Snapshots idle groups that pin the oldest WAL segment when the WAL nears its segment limit.
    /// Otherwise the WAL would have to rewrite their entries, which is cheaper only for a few
    /// changes to a large state.
    fn snapshot_pinning(&mut self) {
        if self.wal.stats().hot_segments + 1 < self.hot_segments {
            return;
        }
        let pinning = self.wal.pinning(1).into_iter();
        let changed = |group: &GroupId| {
            self.groups.get(group).is_some_and(GroupApplier::has_changed_in_proportion)
        };
        let changed: Vec<GroupId> = pinning.filter(changed).take(PIN_MAX).collect();
        for group in changed {
            self.snapshot(group);
        }
    }

    /// Starts a snapshot, or queues the group. A group that is already being snapshotted is checked
    /// again when that finishes.
    fn snapshot(&mut self, group: GroupId) {
        let Some(applier) = self.groups.get_mut(&group) else { return };
        if applier.is_snapshotting() || applier.snapshot(group, &self.snapshotter) {
            return;
        }
        if !self.snapshot_queue.contains(&group) {
            self.snapshot_queue.push_back(group);
        }
    }

    fn handle_snapshotted(&mut self, group: GroupId, written: Option<(Index, u64)>) {
        match self.groups.get_mut(&group) {
            Some(applier) => applier.handle_snapshotted(written, group, &self.snapshotter),
            None => self.handle_orphaned_snapshot(group),
        }
        self.handle_written(group);
    }

    /// Starts the snapshots that became due while one was being written. Without new entries,
    /// nothing else would trigger them.
    fn handle_written(&mut self, group: GroupId) {
        while let Some(next) = self.snapshot_queue.pop_front() {
            let Some(applier) = self.groups.get_mut(&next) else { continue };
            let is_wanted = applier.has_grown() && !applier.is_snapshotting();
            if is_wanted && !applier.snapshot(next, &self.snapshotter) {
                // The concurrency limit is reached, so the later groups must wait too.
                self.snapshot_queue.push_front(next);
                break;
            }
        }
        let bytes = self.snapshot_bytes;
        let entries = self.snapshot_entries;
        if self.groups.get(&group).is_some_and(|applier| applier.is_due(bytes, entries)) {
            self.snapshot(group);
        }
    }

    /// Handles a snapshot that finished after its group stopped. The file is deleted only if the
    /// group was removed; otherwise it may be the only copy of the state.
    fn handle_orphaned_snapshot(&mut self, group: GroupId) {
        if self.stopped.remove(&group) == Some(true) {
            self.snapshotter.discard(group);
        }
    }
}

async fn read_back(wal: &Wal, group: GroupId, from: Index) -> Result<Vec<Entry>, ReadError> {
    let wal = wal.clone();
    let read =
        runtime::spawn_blocking("read_committed", move || wal.read(group, from, TURN_BYTES)).await;
    // The task fails only during shutdown.
    read.unwrap_or_else(|_stopping| Ok(Vec::new())).inspect_err(|error| {
        tracing::error!(%group, %error, "cannot read committed entries");
    })
}
