//! Purge: deletes the messages before a position, in each partition.

use std::sync::Arc;

use futures_util::future::join_all;
use messaging::config::Start;
use messaging::extension::{ExtensionCommand, Purge};
use messaging::frame::{self, Records};
use messaging::ids::{Offset, RequestId};
use messaging::partition::{PartitionReply, Published};
use serde::{Deserialize, Serialize};

use super::Topics;
use crate::directory::{PartitionHandle, TopicHandle};
use crate::error::{AdminError, LogError, MessageError};
use crate::route::{OnFullDisk, Op, OpContext, OpKind, RunsOn, propose_leading, wire};
use crate::storage::log::{self, Locations, Selection};
use crate::storage::state_machine::PartitionMachine;

/// The offset before which a purge removes the messages of a partition.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct PurgeEnd {
    partition: u32,
    before: u64,
}

impl Topics {
    /// Validates the position in each of the listed partitions, and resolves it to an offset.
    pub async fn purge_ends(
        &self,
        topic: &TopicHandle,
        positions: &[(u32, Start)],
    ) -> Result<Vec<PurgeEnd>, AdminError> {
        self.node.require_version(Purge::VERSION).await?;
        let ends = positions.iter().map(|(number, start)| self.purge_end(topic, *number, *start));
        let ends: Result<Vec<_>, _> = join_all(ends).await.into_iter().collect();
        Ok(ends?)
    }

    /// Deletes the messages before each of `ends`, and returns their number. With a request ID, the
    /// number includes those that earlier attempts deleted.
    pub async fn purge(
        &self,
        topic: &TopicHandle,
        ends: &[PurgeEnd],
        request: Option<RequestId>,
    ) -> Result<u64, AdminError> {
        let mut purges = Vec::with_capacity(ends.len());
        for end in ends {
            let partition = topic.partition(end.partition).map_err(MessageError::from)?;
            purges.push(self.purge_partition(partition, end.before, request));
        }
        let (mut removed, mut failure) = (0, None);
        for (count, error) in join_all(purges).await {
            removed += count;
            // An unknown outcome takes precedence over an error that means "not applied".
            if !matches!(failure, Some(MessageError::Log(LogError::Indeterminate, _))) {
                failure = error.or(failure);
            }
        }
        match failure {
            None => Ok(removed),
            Some(error) if removed > 0 => Err(AdminError::Incomplete(error)),
            Some(error) => Err(error.into()),
        }
    }

    /// Resolves a position to an offset.
    async fn purge_end(
        &self,
        topic: &TopicHandle,
        partition: u32,
        start: Start,
    ) -> Result<PurgeEnd, MessageError> {
        let before = self.resolve_start(topic, partition, start).await?;
        Ok(PurgeEnd { partition, before })
    }

    /// Returns the number of removed messages, and the error that ended the purge early.
    async fn purge_partition(
        &self,
        partition: &Arc<PartitionHandle>,
        before: u64,
        request: Option<RequestId>,
    ) -> (u64, Option<MessageError>) {
        let mut removed = 0;
        let mut step = 0;
        loop {
            let request = request.map(|request| request.step(step));
            step += 1;
            match self.router.run(partition, PurgePartition { before, request }).await {
                Ok(Published { first, count }) if first.0 < before && count > 0 => removed += count,
                Ok(Published { count, .. }) => return (removed + count, None),
                Err(error) => return (removed, Some(error)),
            }
        }
    }
}

/// Proposes one [`ExtensionCommand::Purge`] on the leader of a partition, and returns its reply.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct PurgePartition {
    before: u64,
    #[serde(deserialize_with = "wire::default_if_absent")]
    request: Option<RequestId>,
}

impl Op for PurgePartition {
    const KIND: OpKind = OpKind::Purge;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    type On = PartitionHandle;
    type Reply = Published;

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<Published, MessageError> {
        let _excludes_relocation = ctx.handle.route.relocation_lock.lock().await;
        let command = ExtensionCommand::Purge(self.measure(&ctx).await?);
        let payload = command.payload(ctx.node().now_ms(), &Records::default());
        let payload = frame::with_request(payload, self.request);
        let reply = propose_leading(&ctx.group, ctx.term()?, payload, OnFullDisk::Allow).await?;
        // Ordered messages may have waited behind the removed ones.
        ctx.handle.route.wake();
        // The remaining messages may pin the purged ones.
        ctx.handle.route.maintenance.notify_one();
        match reply {
            PartitionReply::Published(purged) => Ok(purged),
            _ => Err(LogError::UnexpectedReply.into()),
        }
    }
}

impl PurgePartition {
    /// Builds the command from the span of the last removed message. Even if the span ends with that
    /// message, a publish can extend it before the command is applied.
    async fn measure(self, ctx: &OpContext<PartitionHandle>) -> Result<Purge, LogError> {
        let before = self.before;
        let mut purge = Purge::before(Offset(before));
        let last = Offset(before.saturating_sub(1));
        let find = move |machine: &PartitionMachine| machine.state.spans().at(last);
        let Some(span) = ctx.group.query(find).await?.filter(|span| span.first.0 < before) else {
            return Ok(purge);
        };
        let select = |offset| if offset > before { Selection::Stop } else { Selection::Take };
        let batch = log::read_batch(&ctx.group, &Locations::Spans(vec![span]), select).await?;
        for message in batch.messages {
            purge.at_ms = message.at_ms;
            if message.offset < before {
                let mut envelope = Records::default();
                envelope.push(&message.record.envelope, &[]);
                purge.span_bytes += (envelope.len() + message.record.body.len()) as u64;
            }
        }
        Ok(purge)
    }
}
