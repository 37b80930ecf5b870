//! Adapts the state machines of `messaging` to the [`StateMachine`] trait of `raft-node`.

use std::ops::RangeInclusive;
use std::sync::Arc;

use consensus::Index;
use messaging::catalog::{Catalog, CatalogReply};
use messaging::ids::{Epoch, Millis};
use messaging::partition::{Partition, PartitionReply};
use messaging::queue::{Queue, QueueReply};
use messaging::stream::{StreamReply, Streams};
use raft_node::{Encode, Entry, RestoreError, StateMachine};
use tokio::sync::Notify;

use super::capture::Captures;
use super::reply_waiters::ReplyWaiters;
use super::stream_waiters::StreamWaiters;

/// What exists.
#[derive(Debug, Default)]
pub(crate) struct CatalogMachine(pub Catalog);

/// One partition of a topic.
#[derive(Debug, Default)]
pub(crate) struct PartitionMachine(pub Partition, MaintenanceWaker, pub Captures);

/// One queue.
#[derive(Debug, Default)]
pub(crate) struct QueueMachine(pub Queue, pub ReplyWaiters, MaintenanceWaker, pub Captures);

/// The streams of one group, and who waits for them on this node.
#[derive(Debug, Default)]
pub(crate) struct StreamsMachine {
    pub streams: Streams,
    pub waiters: StreamWaiters,
    pub captures: Captures,
}

/// Wakes the keeper of a group that is led here. It sleeps until something is due, and entries bring
/// what is due earlier, whichever broker took them.
#[derive(Debug, Default)]
pub(crate) struct MaintenanceWaker(Option<Arc<Notify>>);

impl MaintenanceWaker {
    /// An entry was applied; this is when something was due before it, and now.
    fn hear(&self, before: Option<Millis>, now: Option<Millis>) {
        let is_earlier = now.is_some_and(|now| before.is_none_or(|before| now < before));
        if is_earlier && let Some(maintenance) = &self.0 {
            maintenance.notify_one();
        }
    }
}

/// A machine whose leader hands out messages.
pub(crate) trait HostedMachine: StateMachine + Default {
    /// From now on this node leads; `epoch` names this life of it, `keeper` wakes its keeper.
    fn lead(&mut self, epoch: Epoch, maintenance: Arc<Notify>);
    /// It leads no more: what it knew alone is forgotten.
    fn follow(&mut self);
}

impl StateMachine for CatalogMachine {
    type Reply = CatalogReply;

    fn apply(&mut self, entry: &Entry) -> CatalogReply {
        self.0.apply(&entry.payload)
    }

    fn snapshot(&self) -> Encode {
        let encode = self.0.snapshot();
        Box::new(move |file| file.write_all(&encode()))
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.0.restore(snapshot).map_err(unreadable)
    }
}

impl StateMachine for PartitionMachine {
    type Reply = PartitionReply;

    fn apply(&mut self, entry: &Entry) -> PartitionReply {
        let due = self.0.next_trim();
        let reply = self.0.apply(entry.index, &entry.payload);
        self.1.hear(due, self.0.next_trim());
        self.2.observe_partition(entry, &self.0);
        reply
    }

    fn snapshot(&self) -> Encode {
        self.2.note_snapshot();
        let encode = self.0.snapshot();
        Box::new(move |file| file.write_all(&encode()))
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.0.restore(snapshot).map_err(unreadable)
    }

    fn retained(&self) -> Vec<RangeInclusive<Index>> {
        self.2.pin(self.0.retained())
    }
}

impl HostedMachine for PartitionMachine {
    fn lead(&mut self, epoch: Epoch, maintenance: Arc<Notify>) {
        self.0.lead(epoch);
        self.1 = MaintenanceWaker(Some(maintenance));
    }

    fn follow(&mut self) {
        self.0.follow();
        self.1 = MaintenanceWaker::default();
    }
}

impl StateMachine for QueueMachine {
    type Reply = QueueReply;

    fn apply(&mut self, entry: &Entry) -> QueueReply {
        let due = self.0.dispatcher().next_due();
        let reply = self.0.apply(entry.index, &entry.payload);
        self.2.hear(due, self.0.dispatcher().next_due());
        self.3.observe(entry, &reply);
        for answered in self.0.take_answered() {
            self.1.wake(answered);
        }
        reply
    }

    fn snapshot(&self) -> Encode {
        self.3.note_snapshot();
        let encode = self.0.snapshot();
        Box::new(move |file| file.write_all(&encode()))
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.3.interrupt();
        self.0.restore(snapshot).map_err(unreadable)
    }

    fn retained(&self) -> Vec<RangeInclusive<Index>> {
        self.3.pin(self.0.retained())
    }
}

impl HostedMachine for QueueMachine {
    fn lead(&mut self, epoch: Epoch, maintenance: Arc<Notify>) {
        self.0.lead(epoch);
        self.2 = MaintenanceWaker(Some(maintenance));
    }

    fn follow(&mut self) {
        self.0.follow();
        // They look for the next leader.
        self.1.clear();
        self.2 = MaintenanceWaker::default();
    }
}

impl StateMachine for StreamsMachine {
    type Reply = StreamReply;

    fn apply(&mut self, entry: &Entry) -> StreamReply {
        let reply = self.streams.apply(entry.index, &entry.payload);
        self.waiters.notify(self.streams.touched());
        reply
    }

    fn snapshot(&self) -> Encode {
        self.captures.note_snapshot();
        let encode = self.streams.snapshot();
        Box::new(move |file| file.write_all(&encode()))
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.waiters.notify_all();
        self.streams.restore(snapshot).map_err(unreadable)
    }

    fn retained(&self) -> Vec<RangeInclusive<Index>> {
        self.captures.pin(self.streams.retained())
    }
}

impl HostedMachine for StreamsMachine {
    /// Whoever makes or reads a stream tells the keeper: see `streams::Used`.
    fn lead(&mut self, epoch: Epoch, _: Arc<Notify>) {
        self.streams.lead(epoch);
    }

    /// What a former leader heard of readers is of no use to anybody.
    fn follow(&mut self) {}
}

fn unreadable(error: messaging::snapshot::SnapshotError) -> RestoreError {
    use std::error::Error as _;
    let cause = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
    RestoreError { reason: format!("{error}{cause}") }
}
