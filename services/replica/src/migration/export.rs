//! The source's side of slot migration: exports the records of some slots, then their changes.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chassis::clock_file::Skew;
use redis::elements;
use replication::command::{Command, Mutation, UnknownCommand};
use replication::slots::{GroupTag, Slot, SlotSet, Table};
use replication::{Entry, Index, Position, wire};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::timeout_at;

use crate::blocking;
use crate::config::Role;
use crate::log::edits::without_edits;
use crate::peer::{PeerError, pieces};
use crate::replica::ReplicaHandle;
use crate::replica::read::ReadError;
use crate::store::engine::{EngineError, Records, Snapshot};
use crate::store::slot_table::table_key;

/// Path on the peer listener.
pub(crate) const EXPORT: &str = "/peer/v1/slots/records";

/// Bytes of records per frame. An entry is never split.
const FRAME_BYTES: usize = 512 * 1024;
/// Maximum bytes of log or of records scanned for one frame.
const SCAN_BYTES: usize = 16 * 1024 * 1024;
/// Maximum number of records scanned for one frame.
const SCAN_RECORDS: usize = 100_000;
/// Number of frames in a slice.
const SLICE_FRAMES: u32 = 32;
/// Long-poll timeout for new changes.
const POLL_TIMEOUT: Duration = Duration::from_millis(50);
/// Time to wait for this node to reach the requested position.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// A request from the destination group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ExportRequest {
    pub(crate) slots: SlotSet,
    /// Export the changes after this position; `None` exports all records.
    pub(crate) after: Option<Position>,
    /// Export only a slice of the records. Releases up to 0.2.0 ignore it.
    #[serde(default)]
    pub(crate) slice: Option<SliceRequest>,
}

/// The start of a slice.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SliceRequest {
    /// The last key of the previous slice; empty for the first one.
    pub(crate) after_key: Bytes,
    /// The records must be at least as new as this position.
    pub(crate) not_before: Position,
}

/// A part of a slice.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SliceFrame {
    pub(crate) records: Vec<Mutation>,
    /// The position of the snapshot that the records are from.
    pub(crate) at: Position,
    /// The last key that was scanned, in any slot.
    pub(crate) last_key: Bytes,
    /// Estimated size of all records of the requested slots.
    pub(crate) total_bytes: u64,
    pub(crate) next: SliceContinuation,
}

/// The data that follows a [`SliceFrame`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SliceContinuation {
    /// Another frame of this response.
    Frame,
    /// Another slice, which the destination must request.
    Slice,
    /// No further records.
    End,
}

/// A frame of the response.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ExportFrame {
    /// A part of a full export.
    Records(Vec<Mutation>),
    /// The final frame: records up to position `at`, after which `left` entries remain.
    Through { records: Vec<Mutation>, at: Position, left: u64 },
    /// This group has not owned the slots throughout, or the log is compacted.
    Broken,
    /// Sent only in response to a [`SliceRequest`].
    Slice(SliceFrame),
    /// This stored key is a large Redis collection or a stream, whose elements belong to no slot.
    Unmovable(Bytes),
}

impl ExportFrame {
    /// Returns the frame that ends an export of `records`, if one of them cannot move.
    fn rejecting(records: &[Mutation]) -> Option<Self> {
        let is_header = |(_, record): &&Mutation| record.as_ref().is_some_and(elements::is_header);
        records.iter().find(is_header).map(|(key, _)| Self::Unmovable(key.clone()))
    }
}

/// Converts versions and expiry times to the form that groups exchange.
#[derive(Clone, Copy)]
struct Origin {
    tag: GroupTag,
    skew: Skew,
}

/// Sends the requested records to `frames`.
pub(crate) async fn export(
    replica: ReplicaHandle,
    request: ExportRequest,
    frames: mpsc::Sender<Bytes>,
) -> Result<(), PeerError> {
    let Some(tag) = replica.tag() else {
        return Ok(());
    };
    let origin = Origin { tag, skew: replica.shared.time.skew() };
    let last = match request.after {
        Some(after) => changes(&replica, &request.slots, origin, after).await?,
        None => records(&replica, request, origin, &frames).await?,
    };
    let _ = frames.send(wire::encode(&last)).await;
    Ok(())
}

async fn changes(
    replica: &ReplicaHandle,
    slots: &SlotSet,
    origin: Origin,
    after: Position,
) -> Result<ExportFrame, PeerError> {
    replica.shared.pins.renew_export(*slots, after.index);
    let now = replica.shared.clock.now();
    if !reach(replica, after).await? {
        return Ok(ExportFrame::Broken);
    }
    let mut next = after.index.next();
    let mut views = replica.shared.view.clone();
    let new_commit = views.wait_for(|view| next <= view.commit);
    let _ = timeout_at((now + POLL_TIMEOUT).into(), new_commit).await;
    let commit = replica.view().commit;
    let mut records = Vec::new();
    let mut at = after;
    let mut bytes = 0;
    let mut scanned = 0;
    while next <= commit && bytes < FRAME_BYTES && scanned < SCAN_BYTES {
        let entries = replica.shared.log.fetch(next, FRAME_BYTES).await?;
        if entries.is_empty() {
            return Ok(ExportFrame::Broken);
        }
        for entry in entries.iter().take_while(|entry| entry.position.index <= commit) {
            let Some(found) =
                changed(entry, slots, origin).map_err(|error| PeerError::Broken(error.into()))?
            else {
                return Ok(ExportFrame::Broken);
            };
            // Only a member that has not been restarted as part of the sharded store logs a header. The
            // copy restarts, and finds it among the records unless it has been deleted.
            if ExportFrame::rejecting(&found).is_some() {
                return Ok(ExportFrame::Broken);
            }
            scanned += entry.command.len() + 1;
            if !found.is_empty() {
                bytes += entry.command.len();
            }
            records.extend(found);
            at = entry.position;
            next = entry.position.index.next();
            if bytes >= FRAME_BYTES {
                break;
            }
        }
    }
    Ok(ExportFrame::Through { records, at, left: commit.0.saturating_sub(at.index.0) })
}

/// Waits until `position` is committed here. Returns false if it is not in this history. A node that
/// merely lags fails, so that the destination retries and keeps what it has copied.
async fn reach(replica: &ReplicaHandle, position: Position) -> Result<bool, PeerError> {
    let deadline = replica.shared.clock.now() + CATCH_UP_TIMEOUT;
    match replica.wait_committed(position, deadline).await {
        Ok(_) => Ok(true),
        Err(ReadError::HistoryLost { .. }) => Ok(false),
        Err(error) => {
            // A primary that lacks the position has been re-created, and will never reach it.
            let view = replica.view();
            let is_lost = view.role == Role::Primary && view.head.index() < position.index;
            if is_lost { Ok(false) } else { Err(PeerError::Broken(error.into())) }
        }
    }
}

/// Returns an entry's changes to `slots`, or `None` if the group no longer owns them all.
fn changed(
    entry: &Entry,
    slots: &SlotSet,
    origin: Origin,
) -> Result<Option<Vec<Mutation>>, UnknownCommand> {
    // Parts come from Redis clients, or from the import of a large value. The copy restarts after them.
    if crate::log::parts::is_part(entry) {
        return Ok(None);
    }
    let command = Command::decode(entry.position, without_edits(&entry.command))?;
    if matches!(command, Command::Move { .. }) {
        // These records belong to slots that this group does not own.
        return Ok(Some(Vec::new()));
    }
    let mut found = Vec::new();
    let table = table_key();
    for (key, record) in command.mutations(entry.position) {
        let value = record.as_ref().map(|record| &record.value[..]);
        if key == table {
            let is_ours = |table: Table| table.mine().has_all(slots);
            if !value.is_some_and(|value| Table::decode(value).is_ok_and(is_ours)) {
                return Ok(None);
            }
        } else if Slot::of_stored(&key, value).is_some_and(|slot| slots.contains(slot)) {
            found.push(exported((key, record), origin));
        }
    }
    Ok(Some(found))
}

fn exported((key, record): Mutation, origin: Origin) -> Mutation {
    let exported = record.map(|mut record| {
        record.version = origin.tag.put(record.version);
        record.expires_at_ms = record.expires_at_ms.map(|at| origin.skew.to_wall(at));
        record
    });
    (key, exported)
}

async fn records(
    replica: &ReplicaHandle,
    request: ExportRequest,
    origin: Origin,
    frames: &mpsc::Sender<Bytes>,
) -> Result<ExportFrame, PeerError> {
    let not_before = request.slice.as_ref().map(|slice| slice.not_before);
    let not_before = not_before.filter(|position| position.index != Index::ZERO);
    if let Some(position) = not_before
        && !reach(replica, position).await?
    {
        return Ok(ExportFrame::Broken);
    }
    let commit = replica.view().commit;
    let needed = not_before.map_or(commit, |position| position.index);
    replica.shared.pins.renew_export(request.slots, needed);
    // On a slow link, one response can outlast the pin of the move.
    let _log_pin = replica.shared.pins.pin(needed);
    let slots = request.slots;
    if !replica.wait_applied(commit, replica.deadline_or_default(None)).await {
        return Err(PeerError::SlowDisk);
    }
    let engine = Arc::clone(&replica.view().engine);
    let frames = frames.clone();
    let export = move || {
        let snapshot = engine.snapshot()?;
        read(&*snapshot, engine.live_bytes(), &request, origin, &frames)
    };
    let last = blocking::run("export_records", export).await?;
    replica.shared.pins.renew_export(slots, needed);
    Ok(last)
}

/// Sends all frames of the requested records but the last, which it returns.
fn read(
    snapshot: &dyn Snapshot,
    live_bytes: u64,
    request: &ExportRequest,
    origin: Origin,
    frames: &mpsc::Sender<Bytes>,
) -> Result<ExportFrame, EngineError> {
    let table = snapshot.get(&table_key())?.and_then(|record| Table::decode(&record.value).ok());
    let Some(table) = table.filter(|table| table.mine().has_all(&request.slots)) else {
        return Ok(ExportFrame::Broken);
    };
    let owned_slots = u64::from(table.mine().len().max(1));
    let total_bytes = live_bytes * u64::from(request.slots.len()) / owned_slots;
    let at = snapshot.applied().head.position;
    let after_key = request.slice.as_ref().map(|slice| slice.after_key.clone());
    let mut last_key = after_key.unwrap_or_default().max(table_key());
    let mut stored = snapshot.records(Bound::Excluded(last_key.clone()));
    let mut frame_count = 0;
    loop {
        let ScannedFrame { records, is_end } =
            scan(&mut stored, &request.slots, origin, &mut last_key)?;
        if let Some(rejection) = ExportFrame::rejecting(&records) {
            return Ok(rejection);
        }
        frame_count += 1;
        let next = match request.slice {
            _ if is_end => SliceContinuation::End,
            Some(_) if frame_count == SLICE_FRAMES => SliceContinuation::Slice,
            Some(_) | None => SliceContinuation::Frame,
        };
        let frame = match request.slice {
            Some(_) => {
                let last_key = last_key.clone();
                ExportFrame::Slice(SliceFrame { records, at, last_key, total_bytes, next })
            }
            None if is_end => ExportFrame::Through { records, at, left: u64::MAX },
            None => ExportFrame::Records(records),
        };
        if next != SliceContinuation::Frame {
            return Ok(frame);
        }
        if pieces(&wire::encode(&frame))
            .into_iter()
            .any(|piece| frames.blocking_send(piece).is_err())
        {
            // The destination has disconnected.
            return Ok(ExportFrame::Broken);
        }
    }
}

/// The records of one frame.
struct ScannedFrame {
    records: Vec<Mutation>,
    /// No record of the snapshot is left.
    is_end: bool,
}

/// Reads the records of the next frame, and advances `last_key`. The frame may be empty: a long scan
/// without a frame would look like a dead connection.
fn scan(
    stored: &mut Records<'_>,
    slots: &SlotSet,
    origin: Origin,
    last_key: &mut Bytes,
) -> Result<ScannedFrame, EngineError> {
    let mut found = Vec::new();
    let mut found_bytes = 0;
    let mut scanned_bytes = 0;
    for _ in 0..SCAN_RECORDS {
        let Some((key, record)) = stored.next().transpose()? else {
            return Ok(ScannedFrame { records: found, is_end: true });
        };
        let bytes = key.len() + record.value.len();
        scanned_bytes += bytes;
        last_key.clone_from(&key);
        if Slot::of_stored(&key, Some(&record.value)).is_some_and(|slot| slots.contains(slot)) {
            found_bytes += bytes;
            found.push(exported((key, Some(record)), origin));
        }
        if found_bytes >= FRAME_BYTES || scanned_bytes >= SCAN_BYTES {
            break;
        }
    }
    Ok(ScannedFrame { records: found, is_end: false })
}

#[cfg(test)]
mod tests {
    use replication::{Epoch, Head};

    use super::*;
    use crate::log::edits::tests::FIXTURE;

    #[test]
    fn entry_with_edits_exports_only_its_keys() {
        let entry = Head::genesis("g").extend(Epoch(1), Bytes::from_static(FIXTURE));
        let origin = Origin { tag: GroupTag::of("g"), skew: Skew::default() };
        let found = changed(&entry, &SlotSet::ALL, origin).unwrap();
        assert_eq!(found, Some(vec![(Bytes::from_static(b"ka"), None)]));
    }
}
