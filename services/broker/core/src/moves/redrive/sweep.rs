//! Executes the redrive task of a queue.
//!
//! The task's logged position stops at the first message whose destination is full or unavailable. The
//! sweep continues behind it with the messages of other destinations, and the next sweep starts there.

use std::time::Duration;

use messaging::ids::MessageId;
use messaging::queue::{MoveBatch, MoveStep, NextMove, QueueCommand};

use super::BATCH;
use super::target::{BlockedSources, NO_SOURCE, Obstacle, Routed, Transfer};
use crate::directory::QueueHandle;
use crate::error::MessageError;
use crate::replicas::NextRun;
use crate::route::{OnFullDisk, OpContext};
use crate::storage::state_machine::QueueMachine;
use crate::storage_limits::StorageLimiter;

/// Delay before a task retries a full destination.
const FULL_RETRY_DELAY_MS: u64 = 1_000;

struct Sweep<'a> {
    ctx: &'a OpContext<QueueHandle>,
    limiter: &'a StorageLimiter,
    /// The first message that this sweep has not examined.
    position: MessageId,
    blocked_sources: BlockedSources,
    first_blocked: Option<BlockedMessage>,
    /// The failure of an unavailable destination.
    error: Option<MessageError>,
}

struct BlockedMessage {
    task: u64,
    id: MessageId,
    reason: String,
}

/// Executes the next step of the running task, or the rest of a sweep if that step is blocked.
pub(crate) async fn advance(
    ctx: &OpContext<QueueHandle>,
    limiter: &StorageLimiter,
) -> Result<NextRun, MessageError> {
    let mut sweep = Sweep {
        ctx,
        limiter,
        position: MessageId(0),
        blocked_sources: BlockedSources::default(),
        first_blocked: None,
        error: None,
    };
    loop {
        let batch = match sweep.next_move().await? {
            NextMove::Idle if sweep.first_blocked.is_none() => return Ok(NextRun::Due(None)),
            NextMove::Wait(due) if sweep.first_blocked.is_none() => {
                return Ok(NextRun::Due(Some(due)));
            }
            NextMove::Idle => break,
            NextMove::Wait(due) => {
                let remaining_ms = due.saturating_sub(ctx.node().now_ms()).max(1);
                tokio::time::sleep(Duration::from_millis(remaining_ms)).await;
                continue;
            }
            NextMove::Batch(batch) => batch,
        };
        let ids: Vec<MessageId> = batch.messages.iter().map(|(id, ..)| *id).collect();
        let outcome = sweep.step(batch).await;
        // Moved messages no longer exist, so this affects only the others.
        ctx.group.local(move |machine| machine.state.unreserve(&ids)).await?;
        ctx.handle.route.wake();
        outcome?;
        if sweep.first_blocked.is_none() {
            return Ok(NextRun::Now);
        }
    }
    let retry_at = ctx.node().now_ms() + FULL_RETRY_DELAY_MS;
    ctx.group.local(move |machine| machine.state.put_off_move(retry_at)).await?;
    sweep.error.map_or(Ok(NextRun::Now), Err)
}

impl Sweep<'_> {
    /// Reserves the next batch. Returns [`NextMove::Idle`] at the end of the sweep.
    async fn next_move(&self) -> Result<NextMove, MessageError> {
        let now = self.ctx.node().now_ms();
        let position = self.position;
        let blocked = self.blocked_sources.clone();
        let blocked_task = self.first_blocked.as_ref().map(|blocked| blocked.task);
        let next = move |machine: &mut QueueMachine| {
            if let Some(id) = blocked_task
                && let Some(task) = machine.state.task()
                && (task.id != id || task.order.to.is_some())
            {
                return NextMove::Idle;
            }
            machine.state.next_move_from(now, BATCH, position, &|source| blocked.contains(source))
        };
        Ok(self.ctx.group.local(next).await?)
    }

    /// Moves one batch, and logs the result.
    async fn step(&mut self, batch: MoveBatch) -> Result<(), MessageError> {
        let directory = self.ctx.node().directory();
        // Right after a start the directory is incomplete, and a missing queue would fail the task
        // permanently.
        directory.check_caught_up()?;
        let MoveBatch { task, to, messages, held: mut skipped, through } = batch;
        self.position = through;
        let was_blocked = self.first_blocked.is_some();
        let mut step =
            MoveStep { task, moved: Vec::new(), left: 0, reason: None, through, failed: false };
        if !skipped.is_empty() {
            step.reason = Some("the message was in flight".to_owned());
        }
        match to.map(|to| directory.queue(&to)).transpose() {
            Err(error) => {
                step.failed = true;
                step.reason = Some(error.to_string());
            }
            Ok(to) => {
                let routed = Routed::new(messages, to.as_ref(), &directory);
                skipped.extend(self.store(routed, &mut step).await);
                if let Some(blocked) = &self.first_blocked {
                    step.through = blocked.id;
                    step.reason = Some(blocked.reason.clone());
                }
                step.left = skipped.iter().filter(|id| **id < step.through).count() as u64;
            }
        }
        if !was_blocked || !step.moved.is_empty() {
            self.ctx.propose(&QueueCommand::AdvanceMove(step), OnFullDisk::Allow).await?;
        }
        Ok(())
    }

    /// Stores messages in their targets. Returns those that the task leaves in the queue.
    async fn store(&mut self, routed: Routed, step: &mut MoveStep) -> Vec<MessageId> {
        let Routed { targets, unroutable: mut skipped } = routed;
        if !skipped.is_empty() {
            step.reason = Some(NO_SOURCE.to_owned());
        }
        for (target, messages) in targets {
            let transfer =
                target.store(self.ctx, self.limiter, &messages).await.unwrap_or_else(|error| {
                    Transfer::prevented_by(Obstacle::Temporary(
                        self.error.insert(error).to_string(),
                    ))
                });
            step.moved.extend(transfer.stored(&messages));
            skipped.extend(transfer.oversized);
            let rest = &messages[transfer.count..];
            match transfer.obstacle {
                None => (),
                Some(Obstacle::Temporary(reason)) => {
                    let (id, ..) = rest[0];
                    self.blocked_sources.insert(&rest[0]);
                    if self.first_blocked.as_ref().is_none_or(|first| id < first.id) {
                        self.first_blocked = Some(BlockedMessage { task: step.task, id, reason });
                    }
                }
                Some(Obstacle::Permanent(reason)) => {
                    skipped.extend(rest.iter().map(|(id, ..)| *id));
                    step.reason = Some(reason);
                }
            }
        }
        skipped
    }
}
