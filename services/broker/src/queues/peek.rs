//! Peek: reads the next messages of a queue without leasing them.

use messaging::frame::Record;
use messaging::ids::{MessageId, Name};
use messaging::queue::Stored;
use serde::{Deserialize, Serialize};

use super::Queues;
use crate::directory::QueueHandle;
use crate::error::MessageError;
use crate::route::{Op, OpContext, OpKind, RunsOn};
use crate::storage::log;
use crate::storage::state_machine::QueueMachine;

/// A message looked at, not taken.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StoredMessage {
    /// Its identity.
    pub id: MessageId,
    /// How often it was delivered.
    pub deliveries: u32,
    /// What the queue keeps of it.
    pub stored: Stored,
    /// The message.
    pub record: Record,
}

impl Queues {
    /// The next messages of a queue in the order they would be delivered.
    pub(crate) async fn peek(
        &self,
        queue: &Name,
        max: usize,
    ) -> Result<Vec<StoredMessage>, MessageError> {
        let queue = self.node.directory().queue(queue)?;
        self.router.run(&queue, Peek { max }).await
    }
}

/// A look at the next messages, by the leader.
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

    async fn run(self, at: OpContext<QueueHandle>) -> Result<Vec<StoredMessage>, MessageError> {
        let (now, max) = (at.node().now_ms(), self.max);
        let peek = move |machine: &mut QueueMachine| {
            machine.0.advance(now);
            machine.0.peek(max)
        };
        let mut peeked = at.group.local(peek).await?;
        peeked.truncate(log::reserve_fitting(&peeked, |(.., stored)| stored.size.total())?);
        let stored: Vec<_> = peeked.iter().map(|(.., stored)| stored).collect();
        let records = log::read_queued(&at.group, &stored, &at.node().entry_cache).await?;
        at.confirm().await?;
        let peeked = peeked.into_iter().zip(records);
        Ok(peeked
            .map(|((id, deliveries, stored), record)| StoredMessage {
                id,
                deliveries,
                stored,
                record,
            })
            .collect())
    }
}
