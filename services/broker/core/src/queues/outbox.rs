//! Logs the dead letters of a queue, so that they outlast its leader and the queue itself.

use messaging::queue::OutboxCommand;

use crate::directory::QueueHandle;
use crate::error::LogError;
use crate::features::Feature;
use crate::route::{OnFullDisk, OpContext, propose_leading};
use crate::storage::state_machine::QueueMachine;

/// Maximum number of dead letters in one entry.
pub(crate) const MAX_PER_ENTRY: usize = 1_000;

/// Returns true if the queue has a destination for dead letters, and every broker supports the outbox.
pub(crate) fn is_used(ctx: &OpContext<QueueHandle>) -> bool {
    let directory = ctx.node().directory();
    directory.supports(Feature::Outbox)
        && directory
            .hosted_queue(ctx.group.id())
            .is_some_and(|queue| queue.has_dead_letter_target())
}

/// Adds the dead letters among `ids` to the outbox.
pub(crate) async fn add(ctx: &OpContext<QueueHandle>, ids: &[u64]) -> Result<(), LogError> {
    if ids.is_empty() || !is_used(ctx) {
        return Ok(());
    }
    for ids in ids.chunks(MAX_PER_ENTRY) {
        let ids = ids.to_vec();
        let addition = move |machine: &mut QueueMachine| machine.state.outbox_addition(&ids);
        if let Some(command) = ctx.group.local(addition).await?? {
            Box::pin(propose(ctx, &command)).await?;
            // The next message of the same group can be delivered now.
            ctx.handle.route.wake();
        }
    }
    Ok(())
}

/// Proposes a command as the leader. A full disk accepts it, because consumers must be able to drain one.
pub(crate) async fn propose(
    ctx: &OpContext<QueueHandle>,
    command: &OutboxCommand,
) -> Result<(), LogError> {
    let payload = command.payload(ctx.node().now_ms());
    propose_leading(&ctx.group, ctx.term()?, payload, OnFullDisk::Allow).await?;
    Ok(())
}
