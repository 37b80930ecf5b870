//! Logs the slot commands of a migration in this node's group.

use std::time::{Duration, Instant};

use api::replica::MAX_VALUE_BYTES;
use replication::Position;
use replication::command::Mutation;

use super::error::MoveError;
use crate::driver::SlotCommand;
use crate::replica::ReplicaHandle;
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
    replica.slot_command_while_connected(command, command_deadline(replica)).await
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
    let transfer_time = Duration::from_secs((largest / MIN_BYTES_PER_SECOND) as u64);
    let deadline = command_deadline(replica) + transfer_time;
    Ok(replica.spanning_slot_command(command, deadline).await?)
}

pub(super) fn command_deadline(replica: &ReplicaHandle) -> Instant {
    replica.shared.clock.now() + COMMAND_TIMEOUT
}
