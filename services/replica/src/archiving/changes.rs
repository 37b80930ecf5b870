//! Reads one batch of the committed entries of this node's group.
//!
//! An entry is archived with the time at which the primary appended it, raised to that of the entry before
//! it and above that of the last checkpoint. Times therefore never decrease, whatever the clocks do.

use std::sync::Arc;

use archive::{BATCH_BYTES, Frame, Operation};
use chassis::problem::Problem;
use futures_util::{StreamExt as _, stream};
use replication::{Entry, Hash, Index};

use super::format::{ArchivedEntry, Content, Cursor, FRAME_BYTES, GroupCursor, GroupData};
use super::{Frames, no_history, start};
use crate::blocking;
use crate::log::annotation::{Annotation, Deletion};
use crate::log::{Log, LogError};
use crate::replica::ReplicaHandle;
use crate::store::ancestors;

/// Returns the response for the entries after `cursor`. The caller must have read `confirmed_ms` from the
/// wall clock, and then have confirmed that this node has every acknowledged write.
pub(crate) async fn stream(
    replica: &ReplicaHandle,
    cursor: &[u8],
    confirmed_ms: u64,
) -> Result<Frames, Problem> {
    let permit = replica.shared.read_limits.snapshot()?;
    let view = replica.view();
    let history = view.history().ok_or_else(no_history)?;
    let commit = view.commit;
    let engine = Arc::clone(&view.engine);
    drop(view);
    let source = Arc::clone(&engine);
    let ancestors = blocking::run("read_ancestors", move || source.get(&ancestors::key())).await;
    let ancestors = ancestors.map_err(|error| replica.read_error(&engine, error))?;
    let batch = match own_cursor(replica, cursor, history, commit) {
        Ok(cursor) => {
            replica.shared.pins.renew_archive(cursor.holder, cursor.head.index());
            let log = replica.shared.log.clone();
            let skew_ms = replica.shared.time.skew().ms();
            let batch = Batch { cursor, skew_ms, frames: Vec::new(), bytes: 0 };
            blocking::run("read_archive_changes", move || batch.read(&log, commit, confirmed_ms))
                .await
        }
        Err(error) => Err(error),
    };
    let frames = match batch {
        Ok(frames) => frames,
        Err(BatchError::Log(error)) => return Err(Problem::internal(&error)),
        Err(reason) => {
            let group = &replica.shared.config.replication.group;
            vec![Frame::NeedsBase(format!("group `{group}` {reason}"))]
        }
    };
    let frames = [start(history, ancestors)].into_iter().chain(frames).chain([Frame::End]);
    let frames = stream::iter(frames).map(move |frame| {
        // The permit limits the memory of the batches that clients have yet to read.
        let _permit = &permit;
        Ok(frame)
    });
    Ok(frames.boxed())
}

/// Every variant except `Log` is a reason for a new base, and follows the name of the group.
#[derive(Debug, thiserror::Error)]
enum BatchError {
    #[error("is not in the archive")]
    UnknownGroup,
    #[error("has a new history, {0}")]
    OtherHistory(Hash),
    #[error("does not have the last archived entry in its history")]
    Diverged,
    #[error("no longer has the entry {0} in its log")]
    Compacted(Index),
    #[error(transparent)]
    Log(#[from] LogError),
}

fn own_cursor(
    replica: &ReplicaHandle,
    encoded: &[u8],
    history: Hash,
    commit: Index,
) -> Result<GroupCursor, BatchError> {
    let is_own = |cursor: &GroupCursor| {
        cursor.group == replica.shared.config.replication.group
            && cursor.is_sharded == replica.shared.groups.is_some()
    };
    let groups = Cursor::decode(encoded).unwrap_or_default().groups;
    let cursor = groups.into_iter().find(is_own).ok_or(BatchError::UnknownGroup)?;
    if cursor.history != history {
        return Err(BatchError::OtherHistory(history));
    }
    if cursor.head.index() > commit {
        return Err(BatchError::Diverged);
    }
    Ok(cursor)
}

struct Batch {
    cursor: GroupCursor,
    skew_ms: i64,
    frames: Vec<Frame>,
    /// The size of the `Data` frames.
    bytes: usize,
}

impl Batch {
    fn read(
        mut self,
        log: &Log,
        commit: Index,
        confirmed_ms: u64,
    ) -> Result<Vec<Frame>, BatchError> {
        while self.cursor.head.index() < commit && self.bytes < BATCH_BYTES {
            let next = self.cursor.head.index().next();
            let mut entries = log.read(next, FRAME_BYTES)?;
            entries.retain(|entry| entry.position.index <= commit);
            if !entries.first().ok_or(BatchError::Compacted(next))?.follows(&self.cursor.head) {
                return Err(BatchError::Diverged);
            }
            self.add(entries);
        }
        if self.cursor.head.index() == commit {
            self.cursor.next_ms = self.cursor.next_ms.max(confirmed_ms);
        }
        self.frames.push(Frame::Checkpoint(self.cursor.checkpoint()));
        Ok(self.frames)
    }

    fn add(&mut self, entries: Vec<Entry>) {
        let after = self.cursor.head;
        let mut archived = Vec::with_capacity(entries.len());
        for entry in entries {
            if let Some(Annotation { unix_ms, deletion }) = Annotation::of(&entry.command) {
                self.cursor.next_ms = self.cursor.next_ms.max(unix_ms);
                if let Some(deletion) = deletion {
                    self.frames.push(Frame::Operation(operation(deletion, &self.cursor)));
                }
            }
            self.cursor.head = entry.head();
            let epoch = entry.position.epoch;
            let time_ms = self.cursor.next_ms;
            archived.push(ArchivedEntry { epoch, time_ms, command: entry.command });
        }
        let content = Content::Entries { after, entries: archived, last: self.cursor.head.hash };
        let group = self.cursor.group.clone();
        let frame = GroupData { group, skew_ms: self.skew_ms, content }.into_frame();
        if let Frame::Data(data) = &frame {
            self.bytes += data.len();
        }
        self.frames.push(frame);
    }
}

/// Describes the deletion that the entry after `cursor` starts.
fn operation(deletion: Deletion, cursor: &GroupCursor) -> Operation {
    let text = |key: &[u8]| String::from_utf8_lossy(key).into_owned();
    let (kind, target, count) = match deletion {
        Deletion::FlushAll => ("flushall", String::new(), None),
        Deletion::FlushDatabase(database) => ("flushdb", database.to_string(), None),
        Deletion::Prefix(prefix) => ("delete-prefix", text(&prefix), None),
        Deletion::Keys { common_prefix, count } => {
            ("delete-keys", text(&common_prefix), Some(count))
        }
        Deletion::Collection(key) => ("delete-collection", text(&key), None),
    };
    let position_before = cursor.position();
    Operation::new(cursor.next_ms, kind, target)
        .with_position_before(position_before)
        .with_count(count)
}
