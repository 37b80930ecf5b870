//! The source's side of slot migration: exports the records of some slots, then their changes.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chassis::clock_file::Skew;
use replication::command::{Command, Mutation, UnknownCommand};
use replication::slots::{GroupTag, Slot, SlotSet, Table};
use replication::{Entry, Position, wire};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::timeout_at;

use crate::blocking;
use crate::driver::table_key;
use crate::peer::PeerError;
use crate::replica::ReplicaHandle;
use crate::store::engine::{EngineError, Snapshot};

/// Path on the peer listener.
pub(crate) const EXPORT: &str = "/peer/v1/slots/records";

/// Bytes of records per frame. An entry is never split.
const FRAME_BYTES: usize = 512 * 1024;
/// Maximum bytes of log scanned for one response.
const SCAN_BYTES: usize = 16 * 1024 * 1024;
/// Long-poll timeout for new changes.
const POLL_TIMEOUT: Duration = Duration::from_millis(50);
/// Time to wait for this node to reach the requested position.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for which the log stays pinned after a full export.
const FULL_EXPORT_PIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for which the log stays pinned between requests for changes.
const CHANGES_PIN_TIMEOUT: Duration = Duration::from_secs(5);

/// A request from the destination group.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ExportRequest {
    pub(crate) slots: SlotSet,
    /// Export the changes after this position; `None` exports all records.
    pub(crate) after: Option<Position>,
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
        None => records(&replica, request.slots, origin, &frames).await?,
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
    let _log_pin = replica.shared.pins.pin(after.index).lingering(CHANGES_PIN_TIMEOUT);
    let now = replica.shared.clock.now();
    if replica.wait_committed(after, now + CATCH_UP_TIMEOUT).await.is_err() {
        return Ok(ExportFrame::Broken);
    }
    let mut next = after.index.next();
    let mut views = replica.shared.view.clone();
    let new_commit = views.wait_for(|view| next <= view.commit);
    let _ = timeout_at((now + POLL_TIMEOUT).into(), new_commit).await;
    let commit = replica.view().commit;
    let (mut records, mut at, mut bytes, mut scanned) = (Vec::new(), after, 0, 0);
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
            scanned += entry.command.len() + 1;
            bytes += if found.is_empty() { 0 } else { entry.command.len() };
            records.extend(found);
            (at, next) = (entry.position, entry.position.index.next());
            if bytes >= FRAME_BYTES {
                break;
            }
        }
    }
    Ok(ExportFrame::Through { records, at, left: commit.0.saturating_sub(at.index.0) })
}

/// Returns an entry's changes to `slots`, or `None` if the group no longer owns them all.
fn changed(
    entry: &Entry,
    slots: &SlotSet,
    origin: Origin,
) -> Result<Option<Vec<Mutation>>, UnknownCommand> {
    let command = Command::decode(entry.position, &entry.command)?;
    if matches!(command, Command::Move { .. }) {
        // These records belong to slots that this group does not own.
        return Ok(Some(Vec::new()));
    }
    let (mut found, table) = (Vec::new(), table_key());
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
    slots: SlotSet,
    origin: Origin,
    frames: &mpsc::Sender<Bytes>,
) -> Result<ExportFrame, PeerError> {
    let commit = replica.view().commit;
    let _log_pin = replica.shared.pins.pin(commit).lingering(FULL_EXPORT_PIN_TIMEOUT);
    if !replica.wait_applied(commit, replica.deadline_or_default(None)).await {
        return Err(PeerError::SlowDisk);
    }
    let (engine, frames) = (Arc::clone(&replica.view().engine), frames.clone());
    Ok(blocking::run(move || read(&*engine.snapshot()?, &slots, origin, &frames)).await?)
}

fn read(
    snapshot: &dyn Snapshot,
    slots: &SlotSet,
    origin: Origin,
    frames: &mpsc::Sender<Bytes>,
) -> Result<ExportFrame, EngineError> {
    let key = table_key();
    let table = snapshot.get(&key)?;
    let is_ours = |table: Table| table.mine().has_all(slots);
    if !table.is_some_and(|record| Table::decode(&record.value).is_ok_and(is_ours)) {
        return Ok(ExportFrame::Broken);
    }
    let (mut chunk, mut bytes) = (Vec::new(), 0);
    for record in snapshot.records(Bound::Excluded(key)) {
        let (key, record) = record?;
        let slot = Slot::of_stored(&key, Some(&record.value));
        if !slot.is_some_and(|slot| slots.contains(slot)) {
            continue;
        }
        bytes += key.len() + record.value.len();
        chunk.push(exported((key, Some(record)), origin));
        if bytes >= FRAME_BYTES {
            let frame = wire::encode(&ExportFrame::Records(std::mem::take(&mut chunk)));
            bytes = 0;
            if frames.blocking_send(frame).is_err() {
                // The destination has disconnected.
                return Ok(ExportFrame::Broken);
            }
        }
    }
    let at = snapshot.applied().head.position;
    Ok(ExportFrame::Through { records: chunk, at, left: u64::MAX })
}
