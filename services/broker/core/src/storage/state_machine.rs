//! Adapts the state machines of `messaging` to the [`StateMachine`] trait of `raft-node`.

use std::ops::RangeInclusive;
use std::sync::Arc;

use consensus::Index;
use messaging::catalog::{Catalog, CatalogReply};
use messaging::frame;
use messaging::ids::{Epoch, Millis};
use messaging::partition::{Partition, PartitionReply};
use messaging::queue::{Queue, QueueReply};
use messaging::relocation::MessageStore;
use messaging::stream::{StreamReply, Streams};
use raft_node::{Encode, Entry, RestoreError, StateMachine};
use tokio::sync::Notify;

use super::batch_cache::ReplicaKey;
use super::capture::Captures;
use super::partition_waiters::PartitionWaiters;
use super::removals::RemovalJournal;
use super::reply_waiters::ReplyWaiters;
use super::stream_waiters::StreamWaiters;
use crate::memory::{BacklogBudget, BacklogShare, CopyWindow};
use crate::time::Time;

#[derive(Debug, Default)]
pub(crate) struct CatalogMachine {
    pub state: Catalog,
    pub removals: RemovalJournal,
    pub stamps: StampObserver,
}

#[derive(Debug, Default)]
pub(crate) struct PartitionMachine {
    pub state: Partition,
    pub waiters: PartitionWaiters,
    pub cache_key: ReplicaKey,
    /// Paces large reads, until they share their entries.
    pub read_window: CopyWindow,
    waker: MaintenanceWaker,
    pub captures: Captures,
    stamps: StampObserver,
}

#[derive(Debug, Default)]
pub(crate) struct QueueMachine {
    pub state: Queue,
    pub reply_waiters: ReplyWaiters,
    memory: BacklogShare,
    waker: MaintenanceWaker,
    pub captures: Captures,
    stamps: StampObserver,
}

#[derive(Debug, Default)]
pub(crate) struct StreamsMachine {
    pub state: Streams,
    pub waiters: StreamWaiters,
    /// Paces large reads, until they share their entries.
    pub read_window: CopyWindow,
    pub captures: Captures,
    stamps: StampObserver,
}

/// Passes the stamps of applied entries to [cluster time](Time::observe).
#[derive(Debug, Default)]
pub(crate) struct StampObserver(Option<Time>);

impl StampObserver {
    pub(crate) fn new(time: &Time) -> Self {
        Self(Some(time.clone()))
    }

    fn observe(&self, entry: &Entry) {
        if let Some(time) = &self.0
            && let Ok(stamp) = frame::stamp(&entry.payload)
        {
            time.observe(stamp);
        }
    }
}

/// Wakes the maintenance task of a group that this node leads. The task sleeps until work is due,
/// and an entry that any broker proposed can make work due earlier.
#[derive(Debug, Default)]
pub(crate) struct MaintenanceWaker(Option<Arc<Notify>>);

impl MaintenanceWaker {
    /// Wakes the task if an applied entry moved the next due time from `before` to an earlier
    /// `after`. `None` means that no work is due.
    fn wake_if_earlier(&self, before: Option<Millis>, after: Option<Millis>) {
        let is_earlier = after.is_some_and(|after| before.is_none_or(|before| after < before));
        if is_earlier {
            self.wake();
        }
    }

    fn wake(&self) {
        if let Some(maintenance) = &self.0 {
            maintenance.notify_one();
        }
    }
}

/// A state machine with leader-local state, such as leases.
pub(crate) trait HostedMachine: StateMachine + Default {
    /// Creates the empty state machine of a running replica.
    fn new(time: &Time, memory: &BacklogBudget) -> Self;
    /// Starts leadership. `epoch` identifies this term's leases, and `maintenance` wakes the leader
    /// task.
    fn lead(&mut self, epoch: Epoch, maintenance: Arc<Notify>);
    /// Ends leadership and drops the leader-local state.
    fn follow(&mut self);
    /// Returns true if the group's log has suspended its retention.
    fn is_retention_suspended(&self) -> bool;
}

impl StateMachine for CatalogMachine {
    type Reply = CatalogReply;

    fn apply(&mut self, entry: &Entry) -> CatalogReply {
        self.stamps.observe(entry);
        self.removals.apply(&mut self.state, entry)
    }

    fn snapshot(&self) -> Encode {
        let encode = self.state.snapshot();
        Box::new(move |file| file.write_all(&encode()))
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.removals = RemovalJournal::default();
        self.state.restore(snapshot).map_err(unreadable)
    }
}

impl StateMachine for PartitionMachine {
    type Reply = PartitionReply;

    fn apply(&mut self, entry: &Entry) -> PartitionReply {
        self.stamps.observe(entry);
        let due = self.state.next_trim();
        let was_dirty = self.state.is_dirty();
        let reply = self.state.apply(entry.index, &entry.payload);
        self.waker.wake_if_earlier(due, self.state.next_trim());
        if !was_dirty && self.state.is_dirty() {
            self.waker.wake();
        }
        self.waiters.notify_applied(entry.index, self.state.sole_changed_subscription());
        self.captures.observe_partition(entry, &self.state);
        reply
    }

    fn snapshot(&self) -> Encode {
        self.captures.note_snapshot();
        let encode = self.state.snapshot();
        Box::new(move |file| file.write_all(&encode()))
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.waiters.notify_restored();
        self.state.restore(snapshot).map_err(unreadable)
    }

    fn retained(&self) -> Vec<RangeInclusive<Index>> {
        self.captures.pin(self.state.retained())
    }
}

impl HostedMachine for PartitionMachine {
    fn new(time: &Time, _: &BacklogBudget) -> Self {
        Self { stamps: StampObserver::new(time), ..Self::default() }
    }

    fn lead(&mut self, epoch: Epoch, maintenance: Arc<Notify>) {
        self.state.lead(epoch);
        self.waker = MaintenanceWaker(Some(maintenance));
    }

    fn follow(&mut self) {
        self.state.follow();
        self.waker = MaintenanceWaker::default();
    }

    fn is_retention_suspended(&self) -> bool {
        self.state.is_retention_suspended()
    }
}

impl QueueMachine {
    fn count_memory(&mut self) {
        self.memory.set(self.state.backlog_memory_bytes());
    }
}

impl StateMachine for QueueMachine {
    type Reply = QueueReply;

    fn apply(&mut self, entry: &Entry) -> QueueReply {
        self.stamps.observe(entry);
        let due = self.state.dispatcher().next_due();
        let was_sparse = MessageStore::Queue(&self.state).is_sparse();
        let reply = self.state.apply(entry.index, &entry.payload);
        self.waker.wake_if_earlier(due, self.state.dispatcher().next_due());
        if !was_sparse && MessageStore::Queue(&self.state).is_sparse() {
            self.waker.wake();
        }
        let has_dead_letters = self.state.dispatcher().has_unclaimed_dead_letters();
        // An entry can leave an excess that only the next pass drops, for example by lowering the limit.
        let options = self.state.options();
        let may_drop_head = options.length_limit.is_some() && !options.rejects_at_limit();
        if self.state.is_sealed() || has_dead_letters || may_drop_head {
            self.waker.wake();
        }
        self.count_memory();
        self.captures.observe(entry, &reply);
        for correlation in self.state.take_answered() {
            self.reply_waiters.wake(correlation);
        }
        reply
    }

    fn snapshot(&self) -> Encode {
        self.captures.note_snapshot();
        let encode = self.state.snapshot();
        Box::new(move |file| file.write_all(&encode()))
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.captures.interrupt();
        self.state.restore(snapshot).map_err(unreadable)?;
        self.count_memory();
        Ok(())
    }

    fn retained(&self) -> Vec<RangeInclusive<Index>> {
        self.captures.pin(self.state.retained())
    }
}

impl HostedMachine for QueueMachine {
    fn new(time: &Time, memory: &BacklogBudget) -> Self {
        Self { memory: memory.share(), stamps: StampObserver::new(time), ..Self::default() }
    }

    fn lead(&mut self, epoch: Epoch, maintenance: Arc<Notify>) {
        self.state.lead(epoch);
        self.waker = MaintenanceWaker(Some(maintenance));
    }

    fn follow(&mut self) {
        self.state.follow();
        // The waiters retry on the next leader.
        self.reply_waiters.clear();
        self.waker = MaintenanceWaker::default();
    }

    fn is_retention_suspended(&self) -> bool {
        self.state.is_retention_suspended()
    }
}

impl StateMachine for StreamsMachine {
    type Reply = StreamReply;

    fn apply(&mut self, entry: &Entry) -> StreamReply {
        self.stamps.observe(entry);
        let reply = self.state.apply(entry.index, &entry.payload);
        self.waiters.notify(self.state.touched());
        reply
    }

    fn snapshot(&self) -> Encode {
        self.captures.note_snapshot();
        let encode = self.state.snapshot();
        Box::new(move |file| file.write_all(&encode()))
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.waiters.notify_all();
        self.state.restore(snapshot).map_err(unreadable)
    }

    fn retained(&self) -> Vec<RangeInclusive<Index>> {
        self.captures.pin(self.state.retained())
    }
}

impl HostedMachine for StreamsMachine {
    fn new(time: &Time, _: &BacklogBudget) -> Self {
        Self { stamps: StampObserver::new(time), ..Self::default() }
    }

    /// Creates and reads wake the expiry task themselves, with `TouchStream`.
    fn lead(&mut self, epoch: Epoch, _: Arc<Notify>) {
        self.state.lead(epoch);
    }

    /// The read times of a former leader are never used again.
    fn follow(&mut self) {}

    fn is_retention_suspended(&self) -> bool {
        self.state.is_retention_suspended()
    }
}

fn unreadable(error: messaging::snapshot::SnapshotError) -> RestoreError {
    RestoreError { reason: chassis::problem::chain(&error) }
}
