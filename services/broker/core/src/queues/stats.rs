//! Queue statistics, read from the leader.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use messaging::dispatch::Depth;
use messaging::ids::Millis;
use messaging::queue;
use messaging::relocation::MessageStore;
use serde::{Deserialize, Serialize};

use super::Queues;
use crate::directory::QueueHandle;
use crate::error::MessageError;
use crate::route::{Op, OpContext, OpKind, RunsOn};
use crate::storage::state_machine::QueueMachine;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct QueueStats {
    pub messages: u64,
    pub bytes: u64,
    /// Message counts by state, indexed by priority.
    pub depths: Vec<Depth>,
    /// The send time of the oldest message.
    pub oldest_ms: Option<Millis>,
    pub counters: queue::Counters,
    /// 0.2.0 has neither this field nor the later ones.
    #[serde(deserialize_with = "crate::route::wire::default_if_absent")]
    pub pinned_bytes: Option<u64>,
    /// The number of registered consumers.
    #[serde(deserialize_with = "crate::route::wire::default_if_absent")]
    pub consumers: Option<u64>,
}

impl Queues {
    pub fn queue_stats<'a>(
        &'a self,
        queue: &'a Arc<QueueHandle>,
    ) -> BoxFuture<'a, Result<QueueStats, MessageError>> {
        Box::pin(self.router.run(queue, QueueStatsQuery))
    }

    /// Reads many queues together. A queue with the result `None` needs [`Self::queue_stats`].
    pub fn stats_in_bulk(
        &self,
        queues: &[&Arc<QueueHandle>],
    ) -> BoxFuture<'_, Vec<Option<QueueStats>>> {
        let reads: Vec<_> = queues.iter().map(|&queue| (queue.clone(), QueueStatsQuery)).collect();
        self.router.read_in_bulk(reads, &())
    }
}

/// Reads a queue's statistics on its leader.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct QueueStatsQuery;

impl Op for QueueStatsQuery {
    const KIND: OpKind = OpKind::QueueLook;
    const RUNS_ON: RunsOn = RunsOn::CaughtUpLeader;
    const IDEMPOTENT: bool = true;
    type On = QueueHandle;
    type Reply = QueueStats;

    async fn run(self, ctx: OpContext<QueueHandle>) -> Result<QueueStats, MessageError> {
        let now = ctx.node().now_ms();
        let query = move |machine: &mut QueueMachine| {
            machine.state.advance(now);
            QueueStats {
                messages: machine.state.len(),
                bytes: machine.state.bytes(),
                depths: machine.state.dispatcher().depths().collect(),
                oldest_ms: machine.state.oldest_ms(),
                counters: machine.state.counters(),
                pinned_bytes: Some(MessageStore::Queue(&machine.state).pinned_bytes()),
                consumers: Some(machine.state.consumer_usage().count),
            }
        };
        let stats = ctx.group.local(query).await?;
        ctx.confirm().await?;
        Ok(stats)
    }
}
