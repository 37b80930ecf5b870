//! Redrive: returns dead letters to their source, or moves them to another queue.
//!
//! This file has the synchronous form, and `task` has the background form.

mod steps;
mod subscription;
pub(crate) mod sweep;
mod target;
pub(crate) mod task;

use std::str::FromStr;
use std::sync::Arc;

use erased::boxed;
use messaging::ids::{InvalidName, MessageId, Name, RequestId};
use messaging::queue::QueuedMessage;
use serde::{Deserialize, Serialize};
use telemetry::trace::WithContext as _;

use crate::delivery::settle::wake;
use crate::directory::{Directory, QueueHandle};
use crate::error::{LogError, MessageError};
use crate::queues::Queues;
use crate::route::served_by::RequestScope;
use crate::route::{Op, OpContext, OpKind, RunsOn, wire};
use crate::storage::state_machine::QueueMachine;
use crate::storage_limits::StorageLimiter;
use steps::Steps;
use target::{BlockedSources, NO_SOURCE, Obstacle, Routed, Target, Transfer};

/// Maximum number of messages per batch.
const BATCH: usize = 100;

/// The destination that a redrive request names.
#[derive(Debug)]
pub enum RedriveTo {
    /// Receives all selected messages.
    Queue(Name),
    /// Receives only its own dead letters.
    Subscription { topic: Name, name: Name },
}

impl FromStr for RedriveTo {
    type Err = InvalidName;

    /// Accepts a queue name, or a source as dead letters spell it.
    fn from_str(text: &str) -> Result<Self, InvalidName> {
        match text.strip_prefix("topic/").and_then(|rest| rest.split_once("/subscription/")) {
            Some((topic, name)) => {
                Ok(Self::Subscription { topic: topic.parse()?, name: name.parse()? })
            }
            // Only the prefix tells an extended name from a misspelled subscription.
            None => match text.strip_prefix("queue/") {
                Some(name) => Name::extended(name).or_else(|_| name.parse()).map(Self::Queue),
                None => text.parse().map(Self::Queue),
            },
        }
    }
}

/// The result of a synchronous redrive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedriveSummary {
    pub moved: u64,
    /// The number of messages that were examined but not moved.
    pub left: u64,
    /// The reason that the last of them was not moved.
    pub reason: Option<String>,
}

/// A message that a redrive has reserved, with its delivery count.
pub(crate) type Reserved = (MessageId, u32, QueuedMessage);

impl Queues {
    /// Moves dead letters synchronously, as [`Self::redrive_plan`] selects them.
    #[boxed]
    pub async fn redrive(
        &self,
        queue: &Name,
        to: Option<&RedriveTo>,
        max: usize,
        request: Option<RequestId>,
    ) -> Result<RedriveSummary, MessageError> {
        let (from, order) = self.redrive_plan(queue, to)?;
        let from = self.node.directory().queue(&from)?;
        let redrive = Redrive { to: order.to, max, only: order.only, request };
        self.router.run_with(&from, redrive, self.storage_limiter.clone(), RequestScope).await
    }
}

/// Moves dead letters out of a queue, on its leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Redrive {
    /// The destination. `None` returns each message to its source.
    to: Option<Name>,
    max: usize,
    /// As [`messaging::queue::MoveOrder::only`].
    only: Option<u64>,
    #[serde(deserialize_with = "wire::default_if_absent")]
    request: Option<RequestId>,
}

impl Op<Arc<StorageLimiter>> for Redrive {
    const KIND: OpKind = OpKind::Redrive;
    const RUNS_ON: RunsOn = RunsOn::CaughtUpLeader;
    type On = QueueHandle;
    type Reply = RedriveSummary;

    async fn run(
        self,
        ctx: OpContext<QueueHandle, Arc<StorageLimiter>>,
    ) -> Result<RedriveSummary, MessageError> {
        let limiter = ctx.state;
        let ctx = OpContext::new(&ctx.router, &ctx.handle, ctx.group, ctx.led, ());
        let Some(request) = self.request else {
            return self.execute(ctx, limiter, Steps::default()).await;
        };
        let lock = ctx.handle.route.redrive_lock.clone().lock_owned().await;
        let attempt = async move {
            let _lock = lock;
            let steps = Steps::resume(&ctx, request).await?;
            self.execute(ctx, limiter, steps).await
        };
        // A client that disconnects must not interrupt a batch, which its retry would not count.
        let outcome = runtime::spawn("redrive", Box::pin(attempt).with_current_context()).await;
        outcome.map_err(|_| LogError::Indeterminate)?
    }
}

impl Redrive {
    /// Moves the messages that remain after the `steps` of earlier attempts.
    async fn execute(
        self,
        ctx: OpContext<QueueHandle>,
        limiter: Arc<StorageLimiter>,
        steps: Steps,
    ) -> Result<RedriveSummary, MessageError> {
        let mut summary =
            RedriveSummary { moved: steps.moved_earlier, ..RedriveSummary::default() };
        if steps.is_finished {
            return Ok(summary);
        }
        let max = self.max.saturating_sub(summary.moved as usize);
        let directory = ctx.node().directory();
        let to = self.to.as_ref().map(|to| directory.queue(to)).transpose()?;
        let mut redriver = Redriver {
            ctx,
            limiter,
            directory,
            to,
            steps,
            blocked_sources: BlockedSources::default(),
            blocked_count: 0,
            error: None,
        };
        let mut reserved = Vec::new();
        while reserved.len() < max + redriver.blocked_count {
            // Blocked messages count as left, and those of other destinations then take their places.
            let (end, skipped) = if reserved.len() < max {
                (max, BlockedSources::default())
            } else {
                (max + redriver.blocked_count, redriver.blocked_sources.clone())
            };
            let batch =
                redriver.reserve((end - reserved.len()).min(BATCH), self.only, skipped).await?;
            if batch.is_empty() {
                break;
            }
            reserved.extend(batch.iter().map(|(id, ..)| *id));
            if let Err(error) = redriver.move_batch(batch, &mut summary).await {
                redriver.unreserve(reserved).await?;
                return Err(error);
            }
            // The only destination is full.
            if redriver.to.is_some() && redriver.blocked_count > 0 {
                break;
            }
        }
        // Skipped messages stay reserved until now, so that no batch selects them again.
        redriver.unreserve(reserved).await?;
        if let Some(error) = redriver.error {
            return Err(error);
        }
        redriver.steps.finish(&redriver.ctx).await?;
        Ok(summary)
    }
}

/// Moves messages out of one queue.
struct Redriver {
    ctx: OpContext<QueueHandle>,
    directory: Arc<Directory>,
    /// The destination of all messages, if the request names one.
    to: Option<Arc<QueueHandle>>,
    steps: Steps,
    limiter: Arc<StorageLimiter>,
    blocked_sources: BlockedSources,
    /// The number of reserved messages whose destination is full or unavailable.
    blocked_count: usize,
    /// The failure of an unavailable destination.
    error: Option<MessageError>,
}

impl Redriver {
    async fn reserve(
        &self,
        max: usize,
        only: Option<u64>,
        skipped: BlockedSources,
    ) -> Result<Vec<Reserved>, LogError> {
        let now = self.ctx.node().now_ms();
        let reserve = move |machine: &mut QueueMachine| {
            machine.state.reserve_except(now, max, only, &|source| skipped.contains(source))
        };
        Ok(self.ctx.group.local(reserve).await??)
    }

    async fn unreserve(&self, ids: Vec<MessageId>) -> Result<(), LogError> {
        self.ctx.group.local(move |machine| machine.state.unreserve(&ids)).await?;
        // The messages may have expired meanwhile, or may exceed the length limit.
        wake(&self.ctx.handle.route);
        Ok(())
    }

    async fn move_batch(
        &mut self,
        batch: Vec<Reserved>,
        summary: &mut RedriveSummary,
    ) -> Result<(), MessageError> {
        let Routed { targets, unroutable } = Routed::new(batch, self.to.as_ref(), &self.directory);
        if !unroutable.is_empty() {
            summary.left += unroutable.len() as u64;
            summary.reason = Some(NO_SOURCE.to_owned());
        }
        for (target, messages) in targets {
            self.move_to(&target, &messages, summary).await?;
        }
        Ok(())
    }

    /// Stores messages in `target`, and only then removes them from this queue.
    async fn move_to(
        &mut self,
        target: &Target,
        messages: &[Reserved],
        summary: &mut RedriveSummary,
    ) -> Result<(), MessageError> {
        let (.., first) = &messages[0];
        if first.source.is_some_and(|source| self.blocked_sources.contains(source)) {
            self.blocked_count += messages.len();
            summary.left += messages.len() as u64;
            return Ok(());
        }
        let transfer =
            target.store(&self.ctx, &self.limiter, messages).await.unwrap_or_else(|error| {
                Transfer::prevented_by(Obstacle::Temporary(self.error.insert(error).to_string()))
            });
        let stored = transfer.stored(messages);
        summary.moved += stored.len() as u64;
        summary.left += (messages.len() - stored.len()) as u64;
        if let Some(Obstacle::Temporary(_)) = transfer.obstacle {
            self.blocked_sources.insert(&messages[0]);
            self.blocked_count += messages.len() - transfer.count;
        }
        if let Some(Obstacle::Temporary(reason) | Obstacle::Permanent(reason)) = transfer.obstacle {
            summary.reason = Some(reason);
        }
        if !stored.is_empty() {
            self.steps.remove_moved(&self.ctx, stored).await?;
        }
        Ok(())
    }
}
