//! Redrive tasks, which move messages out of a queue in the background.
//!
//! Any broker can start, list or cancel a task. The leader of the source queue executes it in
//! [sweeps](super::sweep).

use std::sync::Arc;

use erased::boxed;
use futures_util::future::BoxFuture;
use messaging::ids::{Name, RequestId};
use messaging::queue::{MoveOrder, MoveTask, QueueCommand, QueueReply, Source};
use serde::{Deserialize, Serialize};

use super::RedriveTo;
use crate::directory::QueueHandle;
use crate::error::{LogError, MessageError};
use crate::queues::Queues;
use crate::route::{OnFullDisk, Op, OpContext, OpKind, RunsOn};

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
    #[boxed]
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
    #[boxed]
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
