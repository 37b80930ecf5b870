//! Reads one batch of committed entries for the archiver.
//!
//! An entry is archived with the time of its proposal, raised to that of the entry before it and above
//! that of the last checkpoint. Times therefore never decrease, whatever the members' clocks do.

use archive::{BATCH_BYTES, ChangesRequest, Frame};
use consensus::{Entry, EntryKind, Index};
use raft_node::{Groups, ReadError};

use super::operations::{COMPACT, operation};
use super::{ArchivedEntry, Cursor, encode};
use crate::coordinator::Coordinator;
use crate::state_machine::GROUP;
use crate::store::{DecodeError, TimedCommand};

/// Payload bytes in one frame. One entry may exceed it.
const FRAME_BYTES: usize = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ChangesError {
    #[error("cannot read the log")]
    Log(#[from] ReadError),
    #[error("cannot decode a committed log entry")]
    Entry(#[from] DecodeError),
}

/// Returns the frames of the response to `request`. It blocks on the disk.
///
/// The caller must have read `confirmed_ms` from the wall clock, and then have passed a read barrier.
pub(crate) fn read(
    coordinator: &Coordinator,
    groups: &Groups,
    request: &ChangesRequest,
    confirmed_ms: u64,
) -> Result<Vec<Frame>, ChangesError> {
    let (store, stored) = coordinator.recent_with_index();
    let start = super::start(&store);
    // The store can be ahead of the applied index that the group has published. Its revision is then not
    // yet covered by the entries that can be read.
    let applied = groups.applied_index(GROUP).unwrap_or(Index::ZERO).min(stored);
    let revision = (applied == stored).then(|| store.revision());
    // The store copies what it changes for as long as a snapshot is held.
    drop(store);
    let needs_base = |reason: String| {
        Ok(vec![Frame::Start(start.clone()), Frame::NeedsBase(reason), Frame::End])
    };
    if request.history != start.history {
        return needs_base(format!("the cluster now has the ID {}", start.history));
    }
    let Some(cursor) =
        Cursor::decode(&request.cursor).ok().filter(|cursor| cursor.index <= stored.0)
    else {
        return needs_base("the cursor is not a position in this cluster's log".to_owned());
    };
    cursor.pin(coordinator);
    let frames = vec![Frame::Start(start.clone())];
    let mut batch = Batch { coordinator, frames, bytes: 0, cursor };
    while batch.cursor.index < applied.0 && batch.bytes < BATCH_BYTES {
        let after = Index(batch.cursor.index);
        let mut entries = groups.read_applied(GROUP, after, FRAME_BYTES)?;
        entries.retain(|entry| entry.index <= applied);
        if entries.is_empty() {
            return needs_base(format!("the log no longer has the entry {}", after.next()));
        }
        batch.add(entries)?;
    }
    let Batch { mut frames, mut cursor, .. } = batch;
    if cursor.index >= applied.0 {
        cursor.revision = revision.unwrap_or(cursor.revision);
        cursor.next_ms = cursor.next_ms.max(confirmed_ms);
    }
    frames.extend([Frame::Checkpoint(cursor.checkpoint()), Frame::End]);
    Ok(frames)
}

struct Batch<'a> {
    coordinator: &'a Coordinator,
    frames: Vec<Frame>,
    /// The size of the `Data` frames.
    bytes: usize,
    cursor: Cursor,
}

impl Batch<'_> {
    fn add(&mut self, entries: Vec<Entry>) -> Result<(), DecodeError> {
        let mut archived = Vec::with_capacity(entries.len());
        for Entry { index, term, kind, payload } in entries {
            let command = (kind == EntryKind::Command).then_some(payload);
            if let Some(command) = &command {
                self.observe(index, &TimedCommand::decode(command)?);
            }
            self.cursor.index = index.0;
            let time_ms = self.cursor.next_ms;
            archived.push(ArchivedEntry { index: index.0, term: term.0, time_ms, command });
        }
        let data = encode(&archived);
        self.bytes += data.len();
        self.frames.push(Frame::Data(data));
        Ok(())
    }

    /// Advances the time to that of a command, and reports the command if it is destructive.
    fn observe(&mut self, index: Index, timed: &TimedCommand) {
        let proposed_ms = match timed.time {
            Some(time) => time.unix_ms,
            None => self.coordinator.unix_ms_at(timed.stamp.now_ms),
        };
        self.cursor.next_ms = self.cursor.next_ms.max(proposed_ms);
        if timed.time.is_some_and(|time| time.is_maintenance) {
            return;
        }
        let lookup = || self.coordinator.removal_at(index);
        let Some(operation) = operation(&timed.command, self.cursor.next_ms, lookup) else {
            return;
        };
        match self.frames.last_mut() {
            // The steps of one compaction are reported as the first, with the revision of the last.
            Some(Frame::Operation(last)) if last.kind == COMPACT && operation.kind == COMPACT => {
                last.target = operation.target;
            }
            _ => self.frames.push(Frame::Operation(operation)),
        }
    }
}
