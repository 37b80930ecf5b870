//! The source's part in copying: records of some slots, and what has become of them since.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chassis::clock_file::Skew;
use replication::command::{Command, Mutation, UnknownCommand};
use replication::slots::{Mark, Slot, SlotSet, Table};
use replication::{Entry, Position, wire};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::timeout_at;

use crate::driver::table_key;
use crate::peer::PeerError;
use crate::replica::ReplicaHandle;
use crate::store::engine::{EngineError, Snapshot};

/// Where it is asked for, on the peer listener.
pub(crate) const EXPORT: &str = "/peer/v1/slots/records";

/// Bytes of records in one frame. One entry is never cut.
const FRAME_BYTES: usize = 512 * 1024;
/// Bytes of log read for one answer, whatever of it is wanted.
const SCAN_BYTES: usize = 16 * 1024 * 1024;
/// How long an answer waits for something to say.
const NEWS_MAX: Duration = Duration::from_millis(50);
/// How long an answer waits until this node is where the asker has been.
const BEHIND_MAX: Duration = Duration::from_secs(2);
/// The log is kept for whoever has all records, to go on from there.
const FOLLOWS_WITHIN: Duration = Duration::from_secs(60);
/// The same for whoever follows changes and asks again at once.
const RETURNS_WITHIN: Duration = Duration::from_secs(5);

/// What another group wants.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Wanted {
    pub(crate) slots: SlotSet,
    /// What has changed since; all if absent.
    pub(crate) after: Option<Position>,
}

/// What it gets: all records in pieces, or the next changes; then how far they go.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Exported {
    Records(Vec<Mutation>),
    /// Changes in order, up to an entry behind which there are more.
    Through {
        records: Vec<Mutation>,
        at: Position,
        left: u64,
    },
    /// The slots were not this group's all the time, or the log does not go back that far.
    Broken,
}

/// Converts versions and expiry times to the form that groups exchange.
#[derive(Clone, Copy)]
struct Origin {
    mark: Mark,
    skew: Skew,
}

/// Sends it all to `frames`.
pub(crate) async fn export(
    replica: ReplicaHandle,
    wanted: Wanted,
    frames: mpsc::Sender<Bytes>,
) -> Result<(), PeerError> {
    let Some(mark) = replica.shared.groups.as_ref().map(|groups| groups.mark()) else {
        return Ok(());
    };
    let origin = Origin { mark, skew: replica.shared.time.skew() };
    let last = match wanted.after {
        Some(after) => changes(&replica, (&wanted.slots, origin), after).await?,
        None => records(&replica, (wanted.slots, origin), &frames).await?,
    };
    let _ = frames.send(wire::encode(&last)).await;
    Ok(())
}

async fn changes(
    replica: &ReplicaHandle,
    (slots, origin): (&SlotSet, Origin),
    after: Position,
) -> Result<Exported, PeerError> {
    let _hold = replica.shared.holds.hold(after.index).lingering(RETURNS_WITHIN);
    let now = replica.shared.clock.now();
    if replica.reached_for_good(after, now + BEHIND_MAX).await.is_err() {
        return Ok(Exported::Broken);
    }
    let mut next = after.index.next();
    let mut views = replica.shared.view.clone();
    let news = views.wait_for(|view| next <= view.commit);
    let _ = timeout_at((now + NEWS_MAX).into(), news).await;
    let commit = replica.view().commit;
    let (mut records, mut at, mut bytes, mut scanned) = (Vec::new(), after, 0, 0);
    while next <= commit && bytes < FRAME_BYTES && scanned < SCAN_BYTES {
        let entries = replica.shared.log.fetch(next, FRAME_BYTES).await?;
        if entries.is_empty() {
            return Ok(Exported::Broken);
        }
        for entry in entries.iter().take_while(|entry| entry.position.index <= commit) {
            let Some(found) =
                changed(entry, slots, origin).map_err(|error| PeerError::Broken(error.into()))?
            else {
                return Ok(Exported::Broken);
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
    Ok(Exported::Through { records, at, left: commit.0.saturating_sub(at.index.0) })
}

/// What an entry changed in `slots`; nothing if they are not all this group's with it.
fn changed(
    entry: &Entry,
    slots: &SlotSet,
    origin: Origin,
) -> Result<Option<Vec<Mutation>>, UnknownCommand> {
    let command = Command::decode(entry.position, &entry.command)?;
    if matches!(command, Command::Move { .. }) {
        // Of slots that are not this group's yet, or no longer.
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
        record.version = origin.mark.put(record.version);
        record.expires_at_ms = record.expires_at_ms.map(|at| origin.skew.to_wall(at));
        record
    });
    (key, exported)
}

async fn records(
    replica: &ReplicaHandle,
    (slots, origin): (SlotSet, Origin),
    frames: &mpsc::Sender<Bytes>,
) -> Result<Exported, PeerError> {
    let commit = replica.view().commit;
    let _hold = replica.shared.holds.hold(commit).lingering(FOLLOWS_WITHIN);
    if !replica.carried_out(commit, replica.until(None)).await {
        return Err(PeerError::SlowDisk);
    }
    let (engine, frames) = (Arc::clone(&replica.view().engine), frames.clone());
    let read = tokio::task::spawn_blocking(move || {
        let snapshot = engine.snapshot()?;
        read(&*snapshot, (&slots, origin), &frames)
    });
    Ok(read.await.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))?)
}

fn read(
    snapshot: &dyn Snapshot,
    (slots, origin): (&SlotSet, Origin),
    frames: &mpsc::Sender<Bytes>,
) -> Result<Exported, EngineError> {
    let key = table_key();
    let table = snapshot.records(Bound::Included(key.clone())).next().transpose()?;
    let table = table.filter(|(found, _)| *found == key);
    let is_ours = |table: Table| table.mine().has_all(slots);
    if !table.is_some_and(|(_, record)| Table::decode(&record.value).is_ok_and(is_ours)) {
        return Ok(Exported::Broken);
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
            let frame = wire::encode(&Exported::Records(std::mem::take(&mut chunk)));
            bytes = 0;
            if frames.blocking_send(frame).is_err() {
                // Nobody reads any more.
                return Ok(Exported::Broken);
            }
        }
    }
    let at = snapshot.applied().head.position;
    Ok(Exported::Through { records: chunk, at, left: u64::MAX })
}
