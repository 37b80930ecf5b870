//! The part of a partition in a Kafka transaction: the opening, the marker and the list of producers.
//!
//! Both writes are idempotent, so the caller retries after an unknown outcome. They are allowed on a full
//! disk and at a storage limit, because an open transaction holds back readers and retention.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use kafka::marker::{self, ControlType};
use messaging::partition::{
    AppendBatch, BatchInfo, BatchOrigin, Marker, PartitionReply, ProducerSummary, TransactionId,
    TransactionOutcome,
};
use serde::{Deserialize, Serialize};

use super::Topics;
use crate::directory::PartitionHandle;
use crate::error::{LogError, MessageError};
use crate::route::served_by::ServedBy;
use crate::route::{OnFullDisk, Op, OpContext, OpKind, RunsOn};
use crate::storage::state_machine::PartitionMachine;

impl Topics {
    /// Opens a transaction in a partition, so that its producer can append batches.
    ///
    /// Fails with [`MessageError::Fenced`] if the partition knows a later transaction of the producer,
    /// has already ended this one, or has too many open ones.
    pub fn open_transaction<'a>(
        &'a self,
        partition: &'a Arc<PartitionHandle>,
        transaction: TransactionId,
    ) -> BoxFuture<'a, Result<(), MessageError>> {
        Box::pin(async move {
            // The gap of a re-created topic would interrupt the transaction.
            if let Some(confirmation) = self.confirm_initial_gap(partition) {
                confirmation.await?;
            }
            let payload = transaction.open_payload(self.node.now_ms());
            let reply = self
                .router
                .propose(partition, payload, OnFullDisk::Allow, &mut ServedBy::None)
                .await?;
            match reply {
                PartitionReply::Done => Ok(()),
                PartitionReply::Fenced(fenced) => {
                    Err(MessageError::Fenced { partition: partition.number, fenced })
                }
                _ => Err(LogError::UnexpectedReply.into()),
            }
        })
    }

    /// Ends a transaction in a partition. It also succeeds for a duplicate, for a transaction that was
    /// never opened, and for a deleted topic.
    pub fn write_marker<'a>(
        &'a self,
        partition: &'a Arc<PartitionHandle>,
        transaction: TransactionId,
        outcome: TransactionOutcome,
    ) -> BoxFuture<'a, Result<(), MessageError>> {
        Box::pin(async move {
            let payload = self.marker_payload(Marker::new(transaction, outcome));
            let reply = self
                .router
                .propose(partition, payload, OnFullDisk::Allow, &mut ServedBy::None)
                .await;
            match reply {
                Ok(PartitionReply::Published(_) | PartitionReply::Done) => Ok(()),
                Ok(_) => Err(LogError::UnexpectedReply.into()),
                // Only the local catalog counts, because a peer that lags may not know the topic yet.
                Err(_) if partition.route.deleted.is_cancelled() => Ok(()),
                Err(error) => Err(error),
            }
        })
    }

    /// Returns the Kafka producers that a partition remembers. Their times are cluster times.
    pub fn describe_producers<'a>(
        &'a self,
        partition: &'a Arc<PartitionHandle>,
    ) -> BoxFuture<'a, Result<Vec<ProducerSummary>, MessageError>> {
        Box::pin(self.router.run(partition, DescribeProducers))
    }

    fn marker_payload(&self, marker: Marker) -> bytes::Bytes {
        let now_ms = self.node.now_ms();
        let skew = self.node.skew();
        let timestamp = skew.to_wall(now_ms).cast_signed();
        let control = match marker.outcome {
            TransactionOutcome::Commit => ControlType::Commit,
            _ => ControlType::Abort,
        };
        let TransactionId { producer_id, epoch, .. } = marker.transaction;
        let batch =
            marker::encode(control, producer_id.cast_signed(), epoch.cast_signed(), timestamp);
        let info = BatchInfo::kafka(1, timestamp, batch.len() as u32);
        let skew_ms = now_ms.cast_signed() - timestamp;
        AppendBatch::new(info, BatchOrigin::Marker(marker), skew_ms).payload(now_ms, &batch)
    }
}

/// Lists the Kafka producers of a partition on its leader.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct DescribeProducers;

impl Op for DescribeProducers {
    const KIND: OpKind = OpKind::DescribeProducers;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = Vec<ProducerSummary>;

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<Self::Reply, MessageError> {
        let list = |machine: &PartitionMachine| machine.state.kafka_producers();
        Ok(ctx.group.query(list).await?)
    }
}
