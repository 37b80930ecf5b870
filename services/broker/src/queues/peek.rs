//! Peek: reads the next messages of a queue without leasing them.

use messaging::frame::Record;
use messaging::ids::{MessageId, Name};
use messaging::queue::QueuedMessage;
use serde::{Deserialize, Serialize};

use super::Queues;
use crate::directory::QueueHandle;
use crate::error::MessageError;
use crate::route::{Op, OpContext, OpKind, RunsOn};
use crate::storage::log;
use crate::storage::state_machine::QueueMachine;

/// A message that is read without being leased.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StoredMessage {
    pub id: MessageId,
    pub deliveries: u32,
    pub stored: QueuedMessage,
    pub record: Record,
}

impl Queues {
    /// Returns the next messages of a queue in delivery order.
    pub(crate) async fn peek(
        &self,
        queue: &Name,
        max: usize,
    ) -> Result<Vec<StoredMessage>, MessageError> {
        let queue = self.node.directory().queue(queue)?;
        self.router.run(&queue, Peek { max }).await
    }
}

/// Reads the next messages on the leader.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Peek {
    max: usize,
}

impl Op for Peek {
    const KIND: OpKind = OpKind::Peek;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = QueueHandle;
    type Reply = Vec<StoredMessage>;

    async fn run(self, ctx: OpContext<QueueHandle>) -> Result<Vec<StoredMessage>, MessageError> {
        let (now, max) = (ctx.node().now_ms(), self.max);
        let peek = move |machine: &mut QueueMachine| {
            machine.state.advance(now);
            machine.state.peek(max)
        };
        let mut peeked = ctx.group.local(peek).await?;
        peeked.truncate(log::reserve_fitting(&peeked, |(.., stored)| stored.size.total())?);
        let stored: Vec<_> = peeked.iter().map(|(.., stored)| stored).collect();
        let records = log::read_queued(&ctx.group, &stored, &ctx.node().entry_cache).await?;
        ctx.confirm().await?;
        let message =
            |((id, deliveries, stored), record)| StoredMessage { id, deliveries, stored, record };
        Ok(peeked.into_iter().zip(records).map(message).collect())
    }
}
