//! Redrive tasks, which move messages out of a queue in the background.
//!
//! Any broker can start, list or cancel a task. The leader of the source queue executes it.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use messaging::ids::{MessageId, Name, RequestId};
use messaging::queue::{
    MoveBatch, MoveOrder, MoveStep, MoveTask, NextMove, QueueCommand, QueueReply, Source,
};
use serde::{Deserialize, Serialize};

use crate::directory::QueueHandle;
use crate::error::{LogError, MessageError};
use crate::queues::Queues;
use crate::queues::redrive::{NO_SOURCE, Obstacle, RedriveTo, Routed, Transfer};
use crate::replicas::NextRun;
use crate::route::{OnFullDisk, Op, OpContext, OpKind, RunsOn};

/// Maximum number of messages per step.
const BATCH: usize = 100;
/// Delay before a task retries a full destination.
const FULL_RETRY_DELAY_MS: u64 = 1_000;

/// Starts, cancels or lists the redrive tasks of a queue, on its leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum RedriveTaskRequest {
    Start(MoveOrder),
    Cancel(u64),
    List,
    /// Like `Start`, but a retry returns the task of the first attempt.
    StartOnce(MoveOrder, RequestId),
}

impl Queues {
    /// Starts a task that moves messages out of `from`.
    pub async fn start_redrive_task(
        &self,
        from: &Name,
        order: MoveOrder,
        request: Option<RequestId>,
    ) -> Result<MoveTask, MessageError> {
        let directory = self.node.directory();
        if let Some(to) = &order.to {
            directory.queue(to)?;
        }
        let start = match request {
            Some(request) => RedriveTaskRequest::StartOnce(order, request),
            None => RedriveTaskRequest::Start(order),
        };
        self.request_task(&directory.queue(from)?, start).await
    }

    /// Cancels a task. Messages that it has moved stay in their destination.
    pub async fn cancel_redrive_task(
        &self,
        from: &Name,
        id: u64,
    ) -> Result<MoveTask, MessageError> {
        self.request_task(&self.node.directory().queue(from)?, RedriveTaskRequest::Cancel(id)).await
    }

    /// Returns the recent tasks of a queue, oldest first.
    pub fn redrive_tasks<'a>(
        &'a self,
        from: &'a Name,
    ) -> BoxFuture<'a, Result<Vec<MoveTask>, MessageError>> {
        Box::pin(async move {
            self.router.run(&self.node.directory().queue(from)?, RedriveTaskRequest::List).await
        })
    }

    /// Returns the source queue of a redrive of `queue`, and the order to execute there.
    ///
    /// If `queue` has a dead-letter queue, its own dead letters return from there. Otherwise, the
    /// messages in `queue` return to their sources. `to` overrides the destination. If it is a
    /// subscription, `queue` is the one that holds its dead letters.
    pub fn redrive_plan(
        &self,
        queue: &Name,
        to: Option<&RedriveTo>,
    ) -> Result<(Name, MoveOrder), MessageError> {
        let directory = self.node.directory();
        let queue = directory.queue(queue)?;
        let to = match to {
            None => None,
            Some(RedriveTo::Queue(to)) => Some(directory.queue(to)?.name.clone()),
            Some(RedriveTo::Subscription { topic, name }) => {
                let id = directory.topic(topic)?.subscription(name)?.entry.id;
                let only = Some(Source::subscription_selector(id));
                return Ok((queue.name.clone(), MoveOrder { only, ..MoveOrder::default() }));
            }
        };
        Ok(match &queue.entry.config.dead_letter {
            Some(dead_letter_queue) => {
                let to = to.or_else(|| Some(queue.name.clone()));
                let only = Some(queue.route.id.0);
                (dead_letter_queue.clone(), MoveOrder { to, only, ..MoveOrder::default() })
            }
            None => (queue.name.clone(), MoveOrder { to, ..MoveOrder::default() }),
        })
    }

    fn request_task<'a>(
        &'a self,
        queue: &'a Arc<QueueHandle>,
        request: RedriveTaskRequest,
    ) -> BoxFuture<'a, Result<MoveTask, MessageError>> {
        Box::pin(async move {
            let tasks = self.router.run(queue, request).await?;
            tasks.into_iter().next().ok_or_else(|| LogError::UnexpectedReply.into())
        })
    }
}

impl Op for RedriveTaskRequest {
    const KIND: OpKind = OpKind::Moves;
    const RUNS_ON: RunsOn = RunsOn::CaughtUpLeader;
    type On = QueueHandle;
    type Reply = Vec<MoveTask>;

    async fn run(self, ctx: OpContext<QueueHandle>) -> Result<Vec<MoveTask>, MessageError> {
        let queue = &ctx.handle.name;
        let (command, id, request) = match self {
            Self::Start(order) => (QueueCommand::BeginMove(order), 0, None),
            Self::StartOnce(order, request) => (QueueCommand::BeginMove(order), 0, Some(request)),
            Self::Cancel(id) => (QueueCommand::CancelMove(id), id, None),
            Self::List => {
                let tasks =
                    ctx.group.local(|machine| machine.state.tasks().cloned().collect()).await?;
                ctx.confirm().await?;
                return Ok(tasks);
            }
        };
        let reply = ctx.propose_once(&command, request, OnFullDisk::Reject).await?;
        ctx.handle.route.maintenance.notify_one();
        match reply {
            QueueReply::Move(task) => Ok(vec![task]),
            QueueReply::Moving(MoveTask { id, .. }) => {
                Err(MessageError::RedriveRunning { queue: queue.clone(), id })
            }
            QueueReply::NoMove => Err(MessageError::NoRedriveTask { queue: queue.clone(), id }),
            _ => Err(LogError::UnexpectedReply.into()),
        }
    }
}

/// Executes the next step of the running task, if there is one.
pub(crate) async fn advance(ctx: &OpContext<QueueHandle>) -> Result<NextRun, MessageError> {
    let now = ctx.node().now_ms();
    let next = ctx.group.local(move |machine| machine.state.next_move(now, BATCH)).await?;
    let batch = match next {
        NextMove::Idle => return Ok(NextRun::Due(None)),
        NextMove::Wait(due) => return Ok(NextRun::Due(Some(due))),
        NextMove::Batch(batch) => batch,
    };
    let ids: Vec<MessageId> = batch.messages.iter().map(|(id, ..)| *id).collect();
    let outcome = step(ctx, batch).await;
    let now = ctx.node().now_ms();
    let full = matches!(outcome, Ok(Outcome::Full));
    let settle = move |machine: &mut crate::storage::state_machine::QueueMachine| {
        // Moved messages no longer exist, so this affects only the others.
        machine.state.unreserve(&ids);
        if full {
            machine.state.put_off_move(now + FULL_RETRY_DELAY_MS);
        }
    };
    ctx.group.local(settle).await?;
    ctx.handle.route.wake();
    outcome.map(|_| NextRun::Now)
}

enum Outcome {
    Moved,
    /// The destination had no capacity for some messages.
    Full,
}

/// Moves one batch. The destination stores and deduplicates messages before the source removes
/// them.
async fn step(ctx: &OpContext<QueueHandle>, batch: MoveBatch) -> Result<Outcome, MessageError> {
    let directory = ctx.node().directory();
    // Right after a start the directory is incomplete, and a missing queue would fail the task
    // permanently.
    directory.check_caught_up()?;
    let MoveBatch { task, to, messages, held: in_flight, through } = batch;
    let mut step =
        MoveStep { task, moved: Vec::new(), left: 0, reason: None, through, failed: false };
    if !in_flight.is_empty() {
        step.reason = Some("the message was in flight".to_owned());
    }
    let mut outcome = Outcome::Moved;
    match to.map(|to| directory.queue(&to)).transpose() {
        Err(error) => {
            step.failed = true;
            step.reason = Some(error.to_string());
        }
        Ok(to) => {
            let Routed { targets, unroutable: mut skipped } =
                Routed::new(messages, to.as_ref(), &directory);
            if !skipped.is_empty() {
                step.reason = Some(NO_SOURCE.to_owned());
            }
            for (target, messages) in targets {
                let Transfer { count, obstacle } = target.store(ctx, &messages).await?;
                let (stored, rest) = messages.split_at(count);
                step.moved.extend(stored.iter().map(|(id, attempts, _)| (id.0, *attempts)));
                let rest = rest.iter().map(|(id, ..)| *id);
                match obstacle {
                    None => (),
                    Some(Obstacle::Full(reason)) => {
                        // The next step starts with the first of them. Later messages that were
                        // moved are gone by then.
                        step.through = rest.fold(step.through, MessageId::min);
                        step.reason = Some(reason);
                        outcome = Outcome::Full;
                    }
                    Some(Obstacle::Unavailable(reason)) => {
                        skipped.extend(rest);
                        step.reason = Some(reason);
                    }
                }
            }
            let left = in_flight.iter().chain(&skipped).filter(|id| **id < step.through);
            step.left = left.count() as u64;
        }
    }
    ctx.propose(&QueueCommand::AdvanceMove(step), OnFullDisk::Allow).await?;
    Ok(outcome)
}
