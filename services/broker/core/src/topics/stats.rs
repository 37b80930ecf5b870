//! Partition statistics, read from any replica.

use std::sync::Arc;

use erased::boxed;
use futures_util::future::BoxFuture;
use messaging::cleaner::{Backlog, Policy};
use messaging::ids::Millis;
use messaging::partition::Partition;
use messaging::relocation::MessageStore;
use serde::{Deserialize, Serialize};

use super::Topics;
use crate::directory::{PartitionHandle, TopicHandle};
use crate::error::MessageError;
use crate::route::{Op, OpContext, OpKind, RunsOn};
use crate::storage::state_machine::PartitionMachine;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct PartitionStats {
    /// Offset of the oldest message.
    pub earliest: u64,
    /// The offset at which the next message appears: the last stable offset.
    pub next: u64,
    pub messages: u64,
    pub bytes: u64,
    /// 0.2.0 ends its reply before this field.
    #[serde(deserialize_with = "crate::route::wire::default_if_absent")]
    pub pinned_bytes: Option<u64>,
    /// The end of the log, which is above `next` while an open transaction holds messages back.
    #[serde(deserialize_with = "crate::route::wire::default_if_absent")]
    pub log_end: Option<u64>,
    /// The size of the records that the cleaner has not examined, or 0 if the partition has no cleaner.
    #[serde(deserialize_with = "crate::route::wire::default_if_absent")]
    pub dirty_bytes: u64,
}

impl Topics {
    /// Returns the statistics of each partition, in order.
    #[boxed]
    pub async fn topic_stats(
        &self,
        topic: &TopicHandle,
    ) -> Vec<Result<PartitionStats, MessageError>> {
        self.router.query_all(topic, PartitionStatsQuery).await
    }

    /// Reads many topics together. A topic with the result `None` needs [`Self::topic_stats`].
    pub fn stats_in_bulk(
        &self,
        topics: &[&Arc<TopicHandle>],
    ) -> BoxFuture<'_, Vec<Option<Vec<PartitionStats>>>> {
        let reads: Vec<_> = topics.iter().map(|&topic| (&**topic, PartitionStatsQuery)).collect();
        self.router.read_topics_in_bulk(reads, &())
    }

    /// Returns the publish time of a topic's oldest message. Also returns `None` if a partition
    /// fails, because older releases do not support `OldestMessageQuery`.
    #[boxed]
    pub async fn oldest_ms(&self, topic: &TopicHandle) -> Option<Millis> {
        let replies = self.router.query_all(topic, OldestMessageQuery).await;
        let oldest: Result<Vec<_>, _> = replies.into_iter().collect();
        oldest.ok()?.into_iter().flatten().min()
    }
}

/// Reads a partition's statistics on any replica.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct PartitionStatsQuery;

impl Op for PartitionStatsQuery {
    const KIND: OpKind = OpKind::PartitionLook;
    const RUNS_ON: RunsOn = RunsOn::AnyReplica;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = PartitionStats;

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<PartitionStats, MessageError> {
        let topic = ctx.handle.topic_in(&ctx.node().directory());
        let is_compacted = topic.is_some_and(|topic| topic.entry.compacted);
        let query = move |machine: &mut PartitionMachine| PartitionStats {
            earliest: machine.state.earliest().0,
            next: machine.state.stable_end().0,
            messages: machine.state.messages(),
            bytes: machine.state.bytes(),
            pinned_bytes: Some(MessageStore::Partition(&machine.state).pinned_bytes()),
            log_end: Some(machine.state.log_end().0),
            dirty_bytes: if is_compacted { dirty_bytes(&machine.state) } else { 0 },
        };
        ctx.barrier().await?;
        Ok(ctx.group.local(query).await?)
    }
}

fn dirty_bytes(partition: &Partition) -> u64 {
    if !partition.is_dirty() {
        return 0;
    }
    // The size depends on neither the policy nor the time.
    Backlog::of(partition, &Policy::default(), 0).dirty_bytes
}

/// Reads the publish time of a partition's oldest message on any replica.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct OldestMessageQuery;

impl Op for OldestMessageQuery {
    const KIND: OpKind = OpKind::OldestLook;
    const RUNS_ON: RunsOn = RunsOn::AnyReplica;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = Option<Millis>;

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<Option<Millis>, MessageError> {
        Ok(ctx.group.query(|machine| machine.state.oldest_ms()).await?)
    }
}
