//! The leader's side of a queue's lifetime: declarations, conditional deletion and purges.
//!
//! A queue is deleted in two steps. Its leader first seals it with a log entry, which proves that the
//! leader is current and orders the decision with concurrent sends. The catalog then removes the queue.
//! If that step fails, any later leader repeats it.

use std::time::Duration;

use messaging::ids::Millis;
use messaging::queue::{LifetimeStep, OutboxCommand, Queue, QueueControl, QueueReply};
use serde::{Deserialize, Serialize};

use super::outbox;
use crate::catalog::configure::configure_queue;
use crate::catalog::{delete_queues, delete_retired};
use crate::directory::QueueHandle;
use crate::error::{AdminError, LogError, MessageError};
use crate::replicas::NextRun;
use crate::route::peer_probe::SUSPICION_TIMEOUT;
use crate::route::{OnFullDisk, Op, OpContext, OpKind, RunsOn, propose_leading};
use crate::storage::state_machine::QueueMachine;

/// Interval between checks of an unused queue that is kept as a dead-letter queue.
const DEAD_LETTER_QUEUE_RECHECK_MS: Millis = 5_000;
/// Interval between checks of an unused queue whose consumers may return.
const CONSUMER_RECHECK_MS: Millis = 1_000;
/// The time that a broker has to register its consumers when it responds again.
const RETURN_GRACE: Duration = Duration::from_secs(15);

/// The conditions under which a queue is deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteConditions {
    /// The queue must have no consumer.
    pub if_unused: bool,
    /// The queue must have no ready or delayed message.
    pub if_empty: bool,
}

/// An operation on the leader of a queue. It first seals the queue if its lifetime has ended, so that
/// the broker never reports such a queue as existing.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum LifetimeRequest {
    /// Reads the counts.
    Inspect,
    /// Reads the counts, and restarts the expiry.
    Declare,
    /// Seals the queue if it meets the conditions.
    Seal(DeleteConditions),
    /// Removes the messages that are not in flight.
    Purge,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct LifetimeReply {
    /// The number of ready messages, or of those that a purge has removed.
    pub(crate) messages: u64,
    pub(crate) consumers: u64,
    /// The caller must delete the queue from the catalog.
    pub(crate) is_sealed: bool,
}

impl LifetimeReply {
    fn of(queue: &Queue) -> Self {
        Self {
            messages: queue.dispatcher().depth().ready,
            consumers: queue.consumer_usage().count,
            is_sealed: queue.is_sealed(),
        }
    }
}

impl Op for LifetimeRequest {
    const KIND: OpKind = OpKind::QueueLifetime;
    const RUNS_ON: RunsOn = RunsOn::CaughtUpLeader;
    type On = QueueHandle;
    type Reply = LifetimeReply;

    async fn run(self, ctx: OpContext<QueueHandle>) -> Result<LifetimeReply, MessageError> {
        // The declaration that creates the queue may not have configured it yet.
        configure_queue(&ctx).await?;
        let now = ctx.node().now_ms();
        let is_declaration = matches!(self, Self::Declare);
        let is_kept = may_regain_consumers(&ctx).await?;
        let read = ctx.group.local(move |machine: &mut QueueMachine| {
            let queue = &mut machine.state;
            queue.advance(now);
            let has_ended = queue.lifetime_step(now) == LifetimeStep::Seal && !is_kept;
            if is_declaration && !has_ended {
                queue.note_declaration(now);
            }
            (has_ended, LifetimeReply::of(queue))
        });
        let (has_ended, reply) = read.await?;
        if has_ended && !is_dead_letter_queue(&ctx) {
            propose(&ctx, &QueueControl::Seal { unless_stored: None }).await?;
            return Ok(LifetimeReply { is_sealed: true, ..reply });
        }
        match self {
            Self::Seal(conditions) if !reply.is_sealed => seal(&ctx, conditions).await,
            Self::Purge if !reply.is_sealed => {
                let purge = ctx.group.local(|machine| machine.state.purge_of_ready()).await?;
                match propose(&ctx, &purge).await? {
                    QueueReply::Purged(messages) => Ok(LifetimeReply { messages, ..reply }),
                    _ => Err(LogError::UnexpectedReply.into()),
                }
            }
            _ => {
                ctx.confirm().await?;
                Ok(reply)
            }
        }
    }
}

async fn seal(
    ctx: &OpContext<QueueHandle>,
    conditions: DeleteConditions,
) -> Result<LifetimeReply, MessageError> {
    if conditions.if_unused {
        let complete_at = ctx.group.local(|machine| machine.state.consumers_complete_at()).await?;
        let remaining_ms = complete_at.saturating_sub(ctx.node().now_ms());
        tokio::time::sleep(Duration::from_millis(remaining_ms)).await;
    }
    let read = ctx.group.local(|machine: &mut QueueMachine| {
        let queue = &machine.state;
        let depth = queue.dispatcher().depth();
        let reply =
            LifetimeReply { messages: depth.ready + depth.delayed, ..LifetimeReply::of(queue) };
        (reply, queue.seal_unless_stored())
    });
    let (reply, unless_stored) = read.await?;
    if (conditions.if_unused && reply.consumers > 0) || (conditions.if_empty && reply.messages > 0)
    {
        ctx.confirm().await?;
        return Ok(reply);
    }
    let always = QueueControl::Seal { unless_stored: None };
    propose(ctx, if conditions.if_empty { &unless_stored } else { &always }).await?;
    let is_sealed = ctx.group.local(|machine| machine.state.is_sealed()).await?;
    Ok(LifetimeReply { is_sealed, ..reply })
}

/// Logs that an auto-delete queue has had a consumer, before that consumer is confirmed. The next leader
/// would otherwise keep the queue forever if the consumer failed together with this one.
pub(crate) async fn log_first_consumer(ctx: &OpContext<QueueHandle>) -> Result<(), MessageError> {
    let now = ctx.node().now_ms();
    let step = ctx.group.local(move |machine| machine.state.lifetime_step(now)).await?;
    if step == LifetimeStep::MarkConsumed {
        // The registration is repeated after a retryable error, and the command is idempotent.
        propose(ctx, &QueueControl::MarkConsumed)
            .await
            .map_err(|_| LogError::NoLeader { hint: None })?;
    }
    Ok(())
}

/// Executes a step of the lifetime in the leader's maintenance task. Returns the time of the next one.
pub(crate) async fn execute_step(
    ctx: &OpContext<QueueHandle>,
    step: LifetimeStep,
) -> Result<Option<Millis>, MessageError> {
    let now = ctx.node().now_ms();
    match step {
        LifetimeStep::MarkConsumed => {
            propose(ctx, &QueueControl::MarkConsumed).await?;
            Ok(Some(now))
        }
        LifetimeStep::Seal | LifetimeStep::Delete if is_dead_letter_queue(ctx) => {
            Ok(Some(now + DEAD_LETTER_QUEUE_RECHECK_MS))
        }
        LifetimeStep::Seal if may_regain_consumers(ctx).await? => {
            Ok(Some(now + CONSUMER_RECHECK_MS))
        }
        LifetimeStep::Seal => {
            propose(ctx, &QueueControl::Seal { unless_stored: None }).await?;
            Ok(Some(now))
        }
        LifetimeStep::Delete => {
            let queue = &ctx.handle;
            tracing::debug!(queue = queue.name.as_str(), "deleting an unused queue");
            delete_queues(ctx.node(), vec![(queue.name.clone(), queue.id())])
                .await
                .map_err(postponed)?;
            Ok(None)
        }
        LifetimeStep::Wait(due) => Ok(due),
        _ => Ok(None),
    }
}

/// Executes the next step in a retired queue, whose dead letters the caller has logged. It first removes
/// all other messages, and deletes the queue once it is empty.
pub(crate) async fn wind_up(ctx: &OpContext<QueueHandle>) -> Result<NextRun, MessageError> {
    if !ctx.group.local(|machine| machine.state.is_closed()).await? {
        outbox::propose(ctx, &OutboxCommand::Close).await?;
    }
    if ctx.group.local(|machine| machine.state.is_empty()).await? {
        delete_retired(ctx.node(), &ctx.handle).await.map_err(postponed)?;
    }
    // Every entry of a sealed queue wakes its task.
    Ok(NextRun::Eager(None))
}

/// Returns true if the queue may still have consumers on a broker that is paused or partitioned.
async fn may_regain_consumers(ctx: &OpContext<QueueHandle>) -> Result<bool, MessageError> {
    let router = &ctx.router;
    if !router.other_brokers().into_iter().any(|node| router.was_suspected(node, RETURN_GRACE)) {
        return Ok(false);
    }
    let since_ms = ctx.group.local(|machine| machine.state.consumers_in_doubt_since()).await?;
    let Some(since_ms) = since_ms else { return Ok(false) };
    Ok(Duration::from_millis(ctx.node().now_ms().saturating_sub(since_ms)) < SUSPICION_TIMEOUT)
}

fn postponed(error: AdminError) -> LogError {
    match error {
        AdminError::Log(error) => error,
        error => LogError::NotReady { reason: error.to_string() },
    }
}

/// Returns true if a queue or subscription dead-letters to the queue, which prevents its deletion.
fn is_dead_letter_queue(ctx: &OpContext<QueueHandle>) -> bool {
    ctx.node().directory().dead_letter_queues().any(|name| *name == ctx.handle.name)
}

/// Proposes a command as the leader. All of them free space or are small, so a full disk accepts them.
pub(crate) async fn propose(
    ctx: &OpContext<QueueHandle>,
    command: &QueueControl,
) -> Result<QueueReply, LogError> {
    let payload = command.payload(ctx.node().now_ms());
    Ok(propose_leading(&ctx.group, ctx.term()?, payload, OnFullDisk::Allow).await?)
}
