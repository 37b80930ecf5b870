//! Logs the slot commands of a migration in this node's group.

use std::time::{Duration, Instant};

use api::replica::MAX_VALUE_BYTES;
use replication::Position;
use replication::command::Mutation;

use super::error::MoveError;
use crate::config::Role;
use crate::driver::SlotCommand;
use crate::replica::ReplicaHandle;
use crate::view::View;
use crate::write::WriteError;

/// Time for which a slot command waits for the driver, or without a connected majority.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
/// The replication rate that the wait for a large value allows for.
const MIN_BYTES_PER_SECOND: usize = 64 << 10;

/// Logs `command`, and waits for its commit for as long as a majority is connected. A retry would
/// send the same records over a link that is merely slow.
pub(super) async fn propose(
    replica: &ReplicaHandle,
    command: SlotCommand,
) -> Result<Position, WriteError> {
    match replica.slot_command(command, command_deadline(replica)).await {
        Err(error @ WriteError::Indeterminate { position: Some(position), .. }) => {
            if wait_for_commit(replica, position).await {
                Ok(position)
            } else {
                Err(error)
            }
        }
        result => result,
    }
}

/// Logs records of the import `id`, and waits for their commit.
pub(super) async fn propose_import(
    replica: &ReplicaHandle,
    id: u64,
    records: Vec<Mutation>,
) -> Result<Position, MoveError> {
    let largest = records
        .iter()
        .filter_map(|(_, record)| record.as_ref())
        .fold(0, |largest, record| record.value.len().max(largest));
    let command = SlotCommand::Records { import_id: Some(id), records };
    if largest <= MAX_VALUE_BYTES {
        return Ok(propose(replica, command).await?);
    }
    if !replica.shared.features.allows_parts() {
        return Err(MoveError::OutdatedDestination);
    }
    // The commit index proves nothing here, because another entry can replace an abandoned part.
    let transfer_time = Duration::from_secs((largest / MIN_BYTES_PER_SECOND) as u64);
    let deadline = command_deadline(replica) + transfer_time;
    Ok(replica.spanning_slot_command(command, deadline).await?)
}

/// Returns false if this node loses its role or its majority before `position` is committed.
async fn wait_for_commit(replica: &ReplicaHandle, position: Position) -> bool {
    let leads = |view: &View| view.role == Role::Primary && view.epoch == position.epoch;
    let is_committed = |view: &View| view.commit.min(view.visible.index) >= position.index;
    let mut views = replica.shared.view.clone();
    let decided = views.wait_for(|view| is_committed(view) || !leads(view) || !view.is_connected());
    decided.await.is_ok_and(|view| leads(&view) && is_committed(&view))
}

pub(super) fn command_deadline(replica: &ReplicaHandle) -> Instant {
    replica.shared.clock.now() + COMMAND_TIMEOUT
}
