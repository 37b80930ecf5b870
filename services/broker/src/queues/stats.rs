//! Queue statistics, read from the leader.

use std::sync::Arc;

use messaging::dispatch::Depth;
use messaging::ids::Millis;
use messaging::queue;
use serde::{Deserialize, Serialize};

use super::Queues;
use crate::directory::QueueHandle;
use crate::error::MessageError;
use crate::route::{Op, OpContext, OpKind, RunsOn};
use crate::storage::state_machine::QueueMachine;

/// A queue.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct QueueStats {
    /// Messages.
    pub messages: u64,
    /// Their bytes.
    pub bytes: u64,
    /// How many stand where, by priority from 0 on.
    pub depths: Vec<Depth>,
    /// When the oldest message was sent.
    pub oldest_ms: Option<Millis>,
    /// What has happened so far.
    pub counters: queue::Counters,
}

impl Queues {
    /// What is in a queue.
    pub(crate) async fn queue_stats(
        &self,
        queue: &Arc<QueueHandle>,
    ) -> Result<QueueStats, MessageError> {
        self.router.run(queue, QueueStatsQuery).await
    }
}

/// A look at a queue, by its leader.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct QueueStatsQuery;

impl Op for QueueStatsQuery {
    const KIND: OpKind = OpKind::QueueLook;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = QueueHandle;
    type Reply = QueueStats;

    async fn run(self, at: OpContext<QueueHandle>) -> Result<QueueStats, MessageError> {
        let now = at.node().now_ms();
        let look = move |machine: &mut QueueMachine| {
            machine.0.advance(now);
            QueueStats {
                messages: machine.0.len(),
                bytes: machine.0.bytes(),
                depths: machine.0.dispatcher().depths().collect(),
                oldest_ms: machine.0.oldest_ms(),
                counters: machine.0.counters(),
            }
        };
        let looked = at.group.local(look).await?;
        at.confirm().await?;
        Ok(looked)
    }
}
