//! Peek: reads the next messages of a queue without leasing them.

use erased::boxed;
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
pub struct StoredMessage {
    pub id: MessageId,
    pub deliveries: u32,
    pub stored: QueuedMessage,
    pub record: Record,
}

impl Queues {
    /// Returns the next messages of a queue in delivery order, or those that follow `after`.
    #[boxed]
    pub async fn peek(
        &self,
        queue: &Name,
        max: usize,
        after: Option<PeekPosition>,
    ) -> Result<PeekReply, MessageError> {
        let queue = self.node.directory().queue(queue)?;
        self.router.run(&queue, Peek { max, after }).await
    }
}

/// The last message of a page. Continuing after it needs `Feature::PeekPaging`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct PeekPosition {
    pub priority: u8,
    pub id: MessageId,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct PeekReply {
    pub messages: Vec<StoredMessage>,
    /// Must stay last: 0.1.0 does not have it.
    #[serde(deserialize_with = "crate::route::wire::default_if_absent")]
    pub has_more: bool,
}

/// Reads the next messages on the leader.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Peek {
    max: usize,
    /// Must stay last: 0.1.0 does not have it.
    #[serde(deserialize_with = "crate::route::wire::default_if_absent")]
    after: Option<PeekPosition>,
}

impl Op for Peek {
    const KIND: OpKind = OpKind::Peek;
    const RUNS_ON: RunsOn = RunsOn::CaughtUpLeader;
    const IDEMPOTENT: bool = true;
    type On = QueueHandle;
    type Reply = PeekReply;

    async fn run(self, ctx: OpContext<QueueHandle>) -> Result<PeekReply, MessageError> {
        let now = ctx.node().now_ms();
        let Self { max, after } = self;
        let peek = move |machine: &mut QueueMachine| {
            machine.state.advance(now);
            match after {
                Some(last) => machine.state.peek_after(last.priority, last.id, max + 1),
                None => machine.state.peek(max + 1),
            }
        };
        let mut peeked = ctx.group.local(peek).await?;
        let found = peeked.len();
        peeked.truncate(max);
        peeked.truncate(log::reserve_fitting(&peeked, |(.., stored)| stored.size.total())?);
        let stored: Vec<_> = peeked.iter().map(|(id, _, stored)| (*id, stored)).collect();
        let records = log::read_queued(&ctx.group, &stored, &ctx.node().entry_cache).await?;
        ctx.confirm().await?;
        let message =
            |((id, deliveries, stored), record)| StoredMessage { id, deliveries, stored, record };
        let has_more = found > peeked.len();
        Ok(PeekReply { messages: peeked.into_iter().zip(records).map(message).collect(), has_more })
    }
}
