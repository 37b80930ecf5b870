//! Redrive tasks, which move messages out of a queue in the background.
//!
//! Any broker can start, list or cancel a task. The leader of the source queue executes it.

use std::sync::Arc;

use messaging::ids::{MessageId, Name};
use messaging::queue::{
    MoveBatch, MoveOrder, MoveStep, MoveTask, NextMove, QueueCommand, QueueReply, Source,
};
use serde::{Deserialize, Serialize};

use crate::directory::QueueHandle;
use crate::error::{LogError, MessageError};
use crate::queues::Queues;
use crate::queues::redrive::{NO_SOURCE, Obstacle, RedriveTo, Routed, Transfer};
use crate::replicas::NextRun;
use crate::route::{OnFullDisk, Op, OpContext, OpKind, RunsOn, propose_leading};

/// Most messages moved at a time.
const BATCH: usize = 100;
/// How long a task waits for room where it moves messages to, in milliseconds.
const FULL_MS: u64 = 1_000;

/// What is asked about the tasks of a queue.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum RedriveTaskRequest {
    Begin(MoveOrder),
    Cancel(u64),
    List,
}

impl Queues {
    /// Begins to move messages out of `from`, which goes on by itself.
    pub(crate) async fn start_redrive_task(
        &self,
        from: &Name,
        order: MoveOrder,
    ) -> Result<MoveTask, MessageError> {
        let directory = self.node.directory();
        if let Some(to) = &order.to {
            directory.queue(to)?;
        }
        self.ask(&directory.queue(from)?, RedriveTaskRequest::Begin(order)).await
    }

    /// Ends a task. What it has moved stays moved.
    pub(crate) async fn cancel_redrive_task(
        &self,
        from: &Name,
        id: u64,
    ) -> Result<MoveTask, MessageError> {
        self.ask(&self.node.directory().queue(from)?, RedriveTaskRequest::Cancel(id)).await
    }

    /// The last tasks of a queue, the oldest first.
    pub(crate) async fn redrive_tasks(&self, from: &Name) -> Result<Vec<MoveTask>, MessageError> {
        self.router.run(&self.node.directory().queue(from)?, RedriveTaskRequest::List).await
    }

    /// Where the dead letters of a queue are, and what brings them back: those of `queue` from its
    /// dead-letter queue; or, if it has none, those it holds to where they came from. With `to`,
    /// there instead. If `to` is a subscription, `queue` is the one that holds its dead letters.
    pub(crate) fn redrive_plan(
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
            Some(dead) => {
                let (to, only) = (to.or_else(|| Some(queue.name.clone())), Some(queue.route.id.0));
                (dead.clone(), MoveOrder { to, only, ..MoveOrder::default() })
            }
            None => (queue.name.clone(), MoveOrder { to, ..MoveOrder::default() }),
        })
    }

    async fn ask(
        &self,
        queue: &Arc<QueueHandle>,
        what: RedriveTaskRequest,
    ) -> Result<MoveTask, MessageError> {
        let tasks = self.router.run(queue, what).await?;
        tasks.into_iter().next().ok_or_else(|| LogError::Misunderstood.into())
    }
}

impl Op for RedriveTaskRequest {
    const KIND: OpKind = OpKind::Moves;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    type On = QueueHandle;
    type Reply = Vec<MoveTask>;

    async fn run(self, at: OpContext<QueueHandle>) -> Result<Vec<MoveTask>, MessageError> {
        let queue = &at.handle.name;
        let (command, id) = match self {
            Self::Begin(order) => (QueueCommand::BeginMove(order), 0),
            Self::Cancel(id) => (QueueCommand::CancelMove(id), id),
            Self::List => {
                let tasks = at.group.local(|machine| machine.0.tasks().cloned().collect()).await?;
                at.confirm().await?;
                return Ok(tasks);
            }
        };
        let command = at.node().payload(&command);
        let reply = propose_leading(&at.group, at.term()?, command, OnFullDisk::Reject).await?;
        at.handle.route.maintenance.notify_one();
        match reply {
            QueueReply::Move(task) => Ok(vec![task]),
            QueueReply::Moving(MoveTask { id, .. }) => {
                Err(MessageError::MoveRuns { queue: queue.clone(), id })
            }
            QueueReply::NoMove => Err(MessageError::NoMove { queue: queue.clone(), id }),
            _ => Err(LogError::Misunderstood.into()),
        }
    }
}

/// The next step of the task that runs, if one does.
pub(crate) async fn advance(at: &OpContext<QueueHandle>) -> Result<NextRun, MessageError> {
    let now = at.node().now_ms();
    let next = at.group.local(move |machine| machine.0.next_move(now, BATCH)).await?;
    let batch = match next {
        NextMove::Idle => return Ok(NextRun::Due(None)),
        NextMove::Wait(due) => return Ok(NextRun::Due(Some(due))),
        NextMove::Batch(batch) => batch,
    };
    let ids: Vec<MessageId> = batch.messages.iter().map(|(id, ..)| *id).collect();
    let outcome = step(at, batch).await;
    let now = at.node().now_ms();
    let full = matches!(outcome, Ok(Outcome::Full));
    let settle = move |machine: &mut crate::storage::state_machine::QueueMachine| {
        // What was moved is not there any more.
        machine.0.unreserve(&ids);
        if full {
            machine.0.put_off_move(now + FULL_MS);
        }
    };
    at.group.local(settle).await?;
    at.handle.route.wake();
    outcome.map(|_| NextRun::Now)
}

enum Outcome {
    Moved,
    /// There is no room for some.
    Full,
}

/// Stored there before they are removed here, and stored there once.
async fn step(at: &OpContext<QueueHandle>, batch: MoveBatch) -> Result<Outcome, MessageError> {
    let directory = at.node().directory();
    // What is not known yet is not gone: right after a start the task would fail for good.
    directory.check_caught_up()?;
    let MoveBatch { task, to, messages, held, through } = batch;
    let held_by = (!held.is_empty()).then(|| "the message was in flight".to_owned());
    let (moved, left, failed) = (Vec::new(), 0, false);
    let mut step = MoveStep { task, moved, left, reason: held_by, through, failed };
    let mut outcome = Outcome::Moved;
    match to.map(|to| directory.queue(&to)).transpose() {
        Err(gone) => step = MoveStep { failed: true, reason: Some(gone.to_string()), ..step },
        Ok(to) => {
            let Routed { targets, unroutable: mut skipped } =
                Routed::new(messages, to.as_ref(), &directory);
            if !skipped.is_empty() {
                step.reason = Some(NO_SOURCE.to_owned());
            }
            for (target, messages) in targets {
                let Transfer { count, obstacle } = target.store(at, &messages).await?;
                let (there, rest) = messages.split_at(count);
                step.moved.extend(there.iter().map(|(id, last, _)| (id.0, *last)));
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
            let left = held.iter().chain(&skipped).filter(|id| **id < step.through);
            step.left = left.count() as u64;
        }
    }
    let command = at.node().payload(&QueueCommand::AdvanceMove(step));
    propose_leading(&at.group, at.term()?, command, OnFullDisk::Allow).await?;
    Ok(outcome)
}
