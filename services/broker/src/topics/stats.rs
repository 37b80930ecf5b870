//! Partition statistics, read from any replica.

use futures_util::future::join_all;
use messaging::ids::Millis;
use serde::{Deserialize, Serialize};

use super::Topics;
use crate::directory::{PartitionHandle, TopicHandle};
use crate::error::MessageError;
use crate::route::{Op, OpContext, OpKind, RunsOn};
use crate::storage::state_machine::PartitionMachine;

/// One partition.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct PartitionStats {
    /// Offset of the oldest message.
    pub earliest: u64,
    /// Offset of the next message.
    pub next: u64,
    /// How many messages there are.
    pub messages: u64,
    /// Bytes of all messages.
    pub bytes: u64,
}

impl Topics {
    /// The partitions of a topic, in order.
    pub(crate) async fn topic_stats(
        &self,
        topic: &TopicHandle,
    ) -> Result<Vec<PartitionStats>, MessageError> {
        let looks = topic
            .partitions
            .iter()
            .map(|partition| self.router.run(partition, PartitionStatsQuery));
        join_all(looks).await.into_iter().collect()
    }

    /// When the oldest message of a topic was published. None as well while a partition does not say:
    /// brokers of before know no [`OldestMessageQuery`].
    pub(crate) async fn oldest_ms(&self, topic: &TopicHandle) -> Option<Millis> {
        let looks =
            topic.partitions.iter().map(|partition| self.router.run(partition, OldestMessageQuery));
        let oldest: Result<Vec<_>, _> = join_all(looks).await.into_iter().collect();
        oldest.ok()?.into_iter().flatten().min()
    }
}

/// A look at a partition, by any member.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct PartitionStatsQuery;

impl Op for PartitionStatsQuery {
    const KIND: OpKind = OpKind::PartitionLook;
    const RUNS_ON: RunsOn = RunsOn::AnyReplica;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = PartitionStats;

    async fn run(self, at: OpContext<PartitionHandle>) -> Result<PartitionStats, MessageError> {
        let look = |machine: &PartitionMachine| PartitionStats {
            earliest: machine.0.earliest().0,
            next: machine.0.next().0,
            messages: machine.0.messages(),
            bytes: machine.0.bytes(),
        };
        Ok(at.group.query(look).await?)
    }
}

/// When the oldest message of a partition was published, by any member.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct OldestMessageQuery;

impl Op for OldestMessageQuery {
    const KIND: OpKind = OpKind::OldestLook;
    const RUNS_ON: RunsOn = RunsOn::AnyReplica;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = Option<Millis>;

    async fn run(self, at: OpContext<PartitionHandle>) -> Result<Option<Millis>, MessageError> {
        Ok(at.group.query(|machine| machine.0.oldest_ms()).await?)
    }
}
