//! Redrive: returns dead letters to their source, or moves them to another queue.
//!
//! This file has the synchronous form, and [`task`] has the background form.

mod subscription;
mod target;
pub(crate) mod task;

use std::str::FromStr;
use std::sync::Arc;

use messaging::ids::{InvalidName, MessageId, Name};
use messaging::queue::{QueueCommand, Stored, Why};
use serde::{Deserialize, Serialize};

use super::Queues;
use crate::directory::{Directory, QueueHandle};
use crate::error::{LogError, MessageError};
use crate::route::{OnFullDisk, Op, OpContext, OpKind, RunsOn, propose_leading};
use crate::storage::state_machine::QueueMachine;
use target::Target;

pub(crate) use target::{NO_SOURCE, Obstacle, Routed, Transfer};

/// Messages moved at a time.
const BATCH: usize = 100;

/// The destination that a redrive request names.
#[derive(Debug)]
pub(crate) enum RedriveTo {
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
            None => text.strip_prefix("queue/").unwrap_or(text).parse().map(Self::Queue),
        }
    }
}

/// What a redrive did.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RedriveSummary {
    /// Messages moved.
    pub moved: u64,
    /// Messages looked at and left.
    pub left: u64,
    /// Why the last one was left.
    pub reason: Option<String>,
}

pub(crate) type Reserved = (MessageId, u32, Stored);

impl Queues {
    /// Moves dead letters back at once: as [`Self::redrive_plan`] says.
    pub(crate) async fn redrive(
        &self,
        queue: &Name,
        to: Option<&RedriveTo>,
        max: usize,
    ) -> Result<RedriveSummary, MessageError> {
        let (from, order) = self.redrive_plan(queue, to)?;
        let from = self.node.directory().queue(&from)?;
        self.router.run(&from, Redrive { to: order.to, max, only: order.only }).await
    }
}

/// Dead letters moved out of a queue, by its leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Redrive {
    /// Where to; if not given, to where they came from.
    to: Option<Name>,
    max: usize,
    /// As [`messaging::queue::MoveOrder::only`].
    only: Option<u64>,
}

impl Op for Redrive {
    const KIND: OpKind = OpKind::Redrive;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    type On = QueueHandle;
    type Reply = RedriveSummary;

    async fn run(self, at: OpContext<QueueHandle>) -> Result<RedriveSummary, MessageError> {
        let directory = at.node().directory();
        let to = self.to.as_ref().map(|to| directory.queue(to)).transpose()?;
        let mover = Redriver { at, directory, to };
        let mut done = RedriveSummary::default();
        let mut seen = Vec::new();
        while seen.len() < self.max {
            let batch = mover.reserve((self.max - seen.len()).min(BATCH), self.only).await?;
            if batch.is_empty() {
                break;
            }
            seen.extend(batch.iter().map(|(id, ..)| *id));
            let result = mover.move_batch(batch).await;
            if let Err(error) = mover.count(&mut done, result) {
                mover.unreserve(seen).await?;
                return Err(error);
            }
            // All go there, and there is no room.
            if mover.to.is_some() && done.left > 0 {
                break;
            }
        }
        // What was left stays reserved until here, so that no batch meets it twice.
        mover.unreserve(seen).await?;
        Ok(done)
    }
}

/// Moves messages out of one queue.
struct Redriver {
    at: OpContext<QueueHandle>,
    directory: Arc<Directory>,
    /// For all of them.
    to: Option<Arc<QueueHandle>>,
}

impl Redriver {
    fn count(
        &self,
        done: &mut RedriveSummary,
        batch: Result<RedriveSummary, MessageError>,
    ) -> Result<(), MessageError> {
        let batch = batch?;
        done.moved += batch.moved;
        done.left += batch.left;
        done.reason = batch.reason.or(done.reason.take());
        Ok(())
    }

    async fn reserve(&self, max: usize, only: Option<u64>) -> Result<Vec<Reserved>, LogError> {
        let now = self.at.node().now_ms();
        let reserve = move |machine: &mut QueueMachine| machine.0.reserve(now, max, only);
        Ok(self.at.group.local(reserve).await??)
    }

    async fn unreserve(&self, ids: Vec<MessageId>) -> Result<(), LogError> {
        self.at.group.local(move |machine| machine.0.unreserve(&ids)).await?;
        self.at.handle.route.wake();
        Ok(())
    }

    async fn move_batch(&self, batch: Vec<Reserved>) -> Result<RedriveSummary, MessageError> {
        let Routed { targets, unroutable } = Routed::new(batch, self.to.as_ref(), &self.directory);
        let reason = (!unroutable.is_empty()).then(|| NO_SOURCE.to_owned());
        let mut done = RedriveSummary { moved: 0, left: unroutable.len() as u64, reason };
        for (target, messages) in targets {
            let Transfer { count, obstacle } = self.move_to(&target, &messages).await?;
            done.moved += count as u64;
            done.left += (messages.len() - count) as u64;
            if let Some(Obstacle::Full(reason) | Obstacle::Unavailable(reason)) = obstacle {
                done.reason = Some(reason);
            }
        }
        Ok(done)
    }

    /// Stores messages in `target`, and only then removes them from this queue.
    async fn move_to(
        &self,
        target: &Target,
        messages: &[Reserved],
    ) -> Result<Transfer, MessageError> {
        let OpContext { router, group, .. } = &self.at;
        let transfer = target.store(&self.at, messages).await?;
        if transfer.count > 0 {
            let items = messages[..transfer.count].iter();
            let items = items.map(|(id, attempts, _)| (id.0, *attempts)).collect();
            let settle = router.node.payload(&QueueCommand::Settle { why: Why::Redriven, items });
            propose_leading(group, self.at.term()?, settle, OnFullDisk::Allow).await?;
        }
        Ok(transfer)
    }
}
