//! Logs the slot commands of a migration in this node's group.

use std::time::{Duration, Instant};

use replication::Position;

use crate::driver::SlotCommand;
use crate::replica::ReplicaHandle;
use crate::write::WriteError;

/// Timeout of a slot command, after which it is retried.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn propose(
    replica: &ReplicaHandle,
    command: SlotCommand,
) -> Result<Position, WriteError> {
    replica.slot_command(command, command_deadline(replica)).await
}

pub(super) fn command_deadline(replica: &ReplicaHandle) -> Instant {
    replica.shared.clock.now() + COMMAND_TIMEOUT
}
