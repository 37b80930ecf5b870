//! Logs the slot commands of a migration in this node's group.

use std::time::{Duration, Instant};

use replication::Position;

use crate::config::Role;
use crate::driver::SlotCommand;
use crate::replica::ReplicaHandle;
use crate::view::View;
use crate::write::WriteError;

/// Time for which a slot command waits for the driver, or without a connected majority.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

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
