//! Deletes the records of slots that this group does not own.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use replication::slots::{Slot, SlotSet};
use tokio::sync::mpsc;

use super::error::{MoveError, Result};
use super::propose::{command_deadline, propose};
use crate::driver::SlotCommand;
use crate::replica::ReplicaHandle;
use crate::store::background;
use crate::store::engine::{Engine, EngineError};

/// Number of keys deleted per entry.
const SWEEP_KEYS: usize = 1_000;

/// Deletes every record of `slots`, before the import `import_id` or after they have moved away.
pub(super) async fn sweep(
    replica: &ReplicaHandle,
    slots: &SlotSet,
    import_id: Option<u64>,
) -> Result<()> {
    // Once the barrier is applied, the engine has all records that former primaries imported.
    let at = propose(replica, SlotCommand::barrier()).await?;
    if !replica.wait_applied(at.index, command_deadline(replica)).await {
        return Err(MoveError::Behind);
    }
    // The scan runs one chunk ahead of the deletions, which limits its memory.
    let (sender, mut chunks) = mpsc::channel(1);
    let engine = Arc::clone(&replica.view().engine);
    let slots = *slots;
    let scan = background::scan("scan_slot_keys", move || scan_keys(&*engine, &slots, &sender));
    while let Some(keys) = chunks.recv().await {
        let deletions = keys.into_iter().map(|key| (key, None)).collect();
        propose(replica, SlotCommand::Records { import_id, records: deletions }).await?;
    }
    Ok(scan.await?)
}

/// Sends the keys of `slots` in chunks, until the receiver is dropped.
fn scan_keys(
    engine: &dyn Engine,
    slots: &SlotSet,
    found: &mpsc::Sender<Vec<Bytes>>,
) -> Result<(), EngineError> {
    let snapshot = engine.snapshot()?;
    let mut keys = Vec::new();
    for record in snapshot.records(Bound::Unbounded) {
        if found.is_closed() {
            return Ok(());
        }
        let (key, record) = record?;
        let slot = Slot::of_stored(&key, Some(&record.value));
        if slot.is_some_and(|slot| slots.contains(slot)) {
            keys.push(key);
        }
        if keys.len() >= SWEEP_KEYS {
            let chunk = std::mem::take(&mut keys);
            if found.blocking_send(chunk).is_err() {
                return Ok(());
            }
        }
    }
    if !keys.is_empty() {
        let _ = found.blocking_send(keys);
    }
    Ok(())
}
