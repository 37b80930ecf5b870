//! Captures the state of a running replica, and keeps log compaction away from its entries.

use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};

use consensus::Index;
use messaging::export::Export;
use messaging::extension::ExtensionCommand;
use messaging::frame::{self, Command};
use messaging::partition::{Partition, PartitionCommand, PartitionDraft};
use messaging::queue::{QueueCommand, QueueDraft, QueueReply};
use messaging::stream::StreamCommand;
use mutex::Mutex;
use raft_node::Entry;
use tokio::sync::watch;

use crate::storage::state_machine::{
    HostedMachine, PartitionMachine, QueueMachine, StreamsMachine,
};

/// One backup's pin on the log entries of one replica. Dropping it releases them.
#[derive(Debug, Default)]
pub(crate) struct Capture {
    stage: Mutex<Stage>,
    /// Set when the replica takes a snapshot, which then retains the entries of this capture.
    delayed_compaction: watch::Sender<bool>,
}

#[derive(Debug, Default)]
enum Stage {
    /// Not attached to a state machine, or invalidated by a snapshot installation.
    #[default]
    Detached,
    Open(Draft),
    /// The entries that the export refers to.
    Sealed(Vec<RangeInclusive<Index>>),
}

/// The part of an export that is fixed when the capture is opened.
#[derive(Debug)]
pub(crate) enum Draft {
    Queue(Box<QueueDraft>),
    Partition(PartitionDraft),
    Streams,
}

impl Capture {
    fn new(stage: Stage) -> Arc<Self> {
        Arc::new(Self { stage: Mutex::new(stage), delayed_compaction: watch::Sender::default() })
    }

    /// Resolves when the capture is dropped, to whether it has delayed a compaction.
    pub(crate) fn released(&self) -> impl Future<Output = bool> + use<> {
        let mut delayed = self.delayed_compaction.subscribe();
        async move {
            while delayed.changed().await.is_ok() {}
            *delayed.borrow()
        }
    }
}

/// The captures of one state machine. They are not replicated.
#[derive(Debug, Default)]
pub(crate) struct Captures(Vec<Weak<Capture>>);

impl Captures {
    /// Keeps `entries` in the log until the result is dropped.
    pub(crate) fn retain(&mut self, entries: Vec<RangeInclusive<Index>>) -> Arc<Capture> {
        self.attach(Stage::Sealed(entries))
    }

    fn attach(&mut self, stage: Stage) -> Arc<Capture> {
        let capture = Capture::new(stage);
        self.0.retain(|other| other.strong_count() > 0);
        self.0.push(Arc::downgrade(&capture));
        capture
    }

    /// Passes an applied entry of a queue to the open captures.
    pub(crate) fn observe(&mut self, entry: &Entry, reply: &QueueReply) {
        self.0.retain(|capture| {
            let Some(capture) = capture.upgrade() else { return false };
            if let Stage::Open(Draft::Queue(draft)) = &mut *capture.stage.lock() {
                draft.observe(entry.index, &entry.payload, reply);
            }
            true
        });
    }

    /// Adds the dead letters that an applied entry has redriven to the open captures.
    pub(crate) fn observe_partition(&self, entry: &Entry, partition: &Partition) {
        if frame::needed(&entry.payload) < u32::from(ExtensionCommand::VERSION) {
            return;
        }
        for capture in self.0.iter().filter_map(Weak::upgrade) {
            if let Stage::Open(Draft::Partition(draft)) = &mut *capture.stage.lock() {
                draft.observe(partition);
            }
        }
    }

    /// Invalidates the open captures, because the state machine skips entries.
    pub(crate) fn interrupt(&self) {
        for capture in self.0.iter().filter_map(Weak::upgrade) {
            let mut stage = capture.stage.lock();
            if matches!(*stage, Stage::Open(_)) {
                *stage = Stage::Detached;
            }
        }
    }

    /// Records that the replica takes a snapshot.
    pub(crate) fn note_snapshot(&self) {
        for capture in self.0.iter().filter_map(Weak::upgrade) {
            capture.delayed_compaction.send_replace(true);
        }
    }

    /// Adds the entries of all captures to those that the state machine retains.
    pub(crate) fn pin(&self, mut ranges: Vec<RangeInclusive<Index>>) -> Vec<RangeInclusive<Index>> {
        let own = ranges.len();
        for capture in self.0.iter().filter_map(Weak::upgrade) {
            match &*capture.stage.lock() {
                Stage::Open(Draft::Queue(draft)) => ranges.extend_from_slice(draft.entries()),
                Stage::Open(Draft::Partition(draft)) => ranges.extend(draft.entries()),
                Stage::Sealed(entries) => ranges.extend_from_slice(entries),
                Stage::Open(Draft::Streams) | Stage::Detached => {}
            }
        }
        if ranges.len() > own {
            ranges.sort_by_key(|range| *range.start());
            // Merges the ranges that overlap or are adjacent.
            ranges.dedup_by(|next, merged| {
                let touches = next.start().0 <= merged.end().0.saturating_add(1);
                if touches {
                    *merged = *merged.start()..=*merged.end().max(next.end());
                }
                touches
            });
        }
        ranges
    }
}

/// A state machine that a backup can capture.
pub(crate) trait Capturable: HostedMachine {
    /// A command that is harmless at any time.
    fn no_op() -> impl Command;

    fn captures(&mut self) -> &mut Captures;

    /// Returns the entries that the state needs, without those of the captures.
    fn message_entries(&self) -> Vec<RangeInclusive<Index>>;

    fn draft(&self) -> Draft;

    /// Completes a draft. Returns `None` if it is that of another kind of state machine.
    fn export(&self, draft: Draft) -> Option<Export>;

    /// Returns true if the group has ever moved a message to a queue.
    fn has_moved_messages(&self) -> bool;

    /// Fixes which messages count as settled.
    fn open(&mut self) -> Arc<Capture> {
        let stage = Stage::Open(self.draft());
        self.captures().attach(stage)
    }

    /// Fixes which messages exist. Returns `None` unless `capture` is open on this state machine.
    fn seal(&mut self, capture: &Arc<Capture>) -> Option<Export> {
        let is_own = self.captures().0.iter().any(|own| own.as_ptr() == Arc::as_ptr(capture));
        if !is_own {
            return None;
        }
        let mut stage = capture.stage.lock();
        let Stage::Open(draft) = std::mem::take(&mut *stage) else { return None };
        let export = self.export(draft)?;
        *stage = Stage::Sealed(export.entries().to_vec());
        Some(export)
    }

    /// Exports a state machine that is not running.
    fn into_export(self) -> Export {
        self.export(self.draft()).expect("a state machine accepts its own draft")
    }
}

impl Capturable for QueueMachine {
    fn no_op() -> impl Command {
        QueueCommand::Delivered { progress: Vec::new() }
    }

    fn captures(&mut self) -> &mut Captures {
        &mut self.captures
    }

    fn message_entries(&self) -> Vec<RangeInclusive<Index>> {
        self.state.retained()
    }

    fn draft(&self) -> Draft {
        Draft::Queue(Box::new(self.state.draft()))
    }

    fn export(&self, draft: Draft) -> Option<Export> {
        let Draft::Queue(draft) = draft else { return None };
        Some(draft.finish())
    }

    fn has_moved_messages(&self) -> bool {
        let counters = self.state.counters();
        counters.dead_lettered > 0 || counters.redriven > 0
    }
}

impl Capturable for PartitionMachine {
    fn no_op() -> impl Command {
        PartitionCommand::Trim
    }

    fn captures(&mut self) -> &mut Captures {
        &mut self.captures
    }

    fn message_entries(&self) -> Vec<RangeInclusive<Index>> {
        self.state.retained()
    }

    fn draft(&self) -> Draft {
        Draft::Partition(self.state.draft())
    }

    fn export(&self, draft: Draft) -> Option<Export> {
        let Draft::Partition(draft) = draft else { return None };
        Some(self.state.export(draft))
    }

    fn has_moved_messages(&self) -> bool {
        self.state
            .subscriptions()
            .any(|(_, subscription)| subscription.counters().dead_lettered > 0)
    }
}

impl Capturable for StreamsMachine {
    fn no_op() -> impl Command {
        StreamCommand::Expire { streams: Vec::new() }
    }

    fn captures(&mut self) -> &mut Captures {
        &mut self.captures
    }

    fn message_entries(&self) -> Vec<RangeInclusive<Index>> {
        self.state.retained()
    }

    fn draft(&self) -> Draft {
        Draft::Streams
    }

    fn export(&self, _: Draft) -> Option<Export> {
        Some(self.state.export())
    }

    fn has_moved_messages(&self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranges(ends: &[(u64, u64)]) -> Vec<RangeInclusive<Index>> {
        ends.iter().map(|(first, last)| Index(*first)..=Index(*last)).collect()
    }

    #[test]
    fn pinned_entries_are_merged_until_capture_is_dropped() {
        let sealed = Stage::Sealed(ranges(&[(1, 2), (5, 9), (20, 30)]));
        let capture = Capture::new(sealed);
        let captures = Captures(vec![Arc::downgrade(&capture)]);
        let own = ranges(&[(3, 3), (6, 7), (25, u64::MAX)]);
        assert_eq!(captures.pin(own.clone()), ranges(&[(1, 3), (5, 9), (20, u64::MAX)]));
        drop(capture);
        assert_eq!(captures.pin(own.clone()), own);
    }

    #[tokio::test]
    async fn released_capture_reports_whether_snapshot_was_taken() {
        for takes_snapshot in [false, true] {
            let mut machine = QueueMachine::default();
            let capture = machine.open();
            let released = capture.released();
            if takes_snapshot {
                drop(raft_node::StateMachine::snapshot(&machine));
            }
            drop(capture);
            assert_eq!(released.await, takes_snapshot);
        }
    }

    #[test]
    fn capture_cannot_be_sealed_after_snapshot_installation_or_on_another_replica() {
        let mut machine = QueueMachine::default();
        let interrupted = machine.open();
        machine.captures().interrupt();
        assert!(machine.seal(&interrupted).is_none());
        let capture = machine.open();
        assert!(QueueMachine::default().seal(&capture).is_none());
        assert!(machine.seal(&capture).is_some());
    }
}
