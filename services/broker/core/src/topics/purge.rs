//! Purge: deletes the messages before a position, in each partition.
//!
//! A purge has two phases. [`Topics::purge_ends`] resolves the positions to offsets, so that a retry
//! can use the same offsets although more messages have arrived. [`Topics::purge`] then proposes
//! commands to each partition until its earliest offset has reached the end of the purge.

use std::sync::Arc;

use erased::join_all;
use futures_util::future::BoxFuture;
use messaging::config::Start;
use messaging::extension::{ExtensionCommand, Purge};
use messaging::frame::Records;
use messaging::ids::{Offset, RequestId};
use messaging::partition::{PartitionReply, Published};
use serde::{Deserialize, Serialize};

use super::Topics;
use crate::catalog::pending_moves::AwaitMoves;
use crate::directory::{PartitionHandle, TopicHandle};
use crate::error::{AdminError, LogError, MessageError};
use crate::features::Feature;
use crate::route::{OnFullDisk, Op, OpContext, OpKind, RunsOn, propose_leading, wire};
use crate::storage::log::chunks::ChunkReader;
use crate::storage::state_machine::PartitionMachine;

/// The offset before which a purge removes the messages of a partition.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct PurgeEnd {
    partition: u32,
    before: u64,
}

/// The effect of a purge on one partition.
struct PartitionOutcome {
    removed: u64,
    /// The error that ended the purge before it had removed all messages.
    error: Option<MessageError>,
}

impl Topics {
    /// Validates the position in each of the listed partitions, and resolves it to an offset.
    pub fn purge_ends<'a>(
        &'a self,
        topic: &'a TopicHandle,
        positions: &'a [(u32, Start)],
    ) -> BoxFuture<'a, Result<Vec<PurgeEnd>, AdminError>> {
        Box::pin(async move {
            self.node.require(Feature::TopicPurge).await?;
            let mut lookups = Vec::with_capacity(positions.len());
            for &(partition, start) in positions {
                lookups.push(self.purge_end(topic, partition, start));
            }
            let ends: Result<Vec<_>, _> = join_all(lookups).await.into_iter().collect();
            Ok(ends?)
        })
    }

    /// Deletes the messages before each of `ends`, and returns their number. With a request ID, the
    /// number includes those that earlier attempts deleted.
    pub fn purge<'a>(
        &'a self,
        topic: &'a TopicHandle,
        ends: &'a [PurgeEnd],
        request: Option<RequestId>,
    ) -> BoxFuture<'a, Result<u64, AdminError>> {
        Box::pin(async move {
            AwaitMoves::of(&self.router, topic.subscriptions.values())
                .wait(&self.router, topic)
                .await;
            let mut purges = Vec::with_capacity(ends.len());
            for end in ends {
                let partition = topic.partition(end.partition).map_err(MessageError::from)?;
                purges.push(self.purge_partition(partition, end.before, request));
            }
            total_removed(join_all(purges).await)
        })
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

    /// Proposes purge commands to one partition until no message before the offset `before` remains.
    async fn purge_partition(
        &self,
        partition: &Arc<PartitionHandle>,
        before: u64,
        request: Option<RequestId>,
    ) -> PartitionOutcome {
        let mut removed = 0;
        let mut step = 0;
        loop {
            // Each command has its own request ID, or the partition would take it for a retry.
            let request = request.map(|request| request.step(step));
            step += 1;
            let reply = match self.router.run(partition, PurgePartition { before, request }).await {
                Ok(reply) => reply,
                Err(error) => return PartitionOutcome { removed, error: Some(error) },
            };
            removed += reply.removed;
            // A command without an effect also ends the purge, because the next one would have none.
            if reply.earliest.0 >= before || reply.removed == 0 {
                return PartitionOutcome { removed, error: None };
            }
        }
    }
}

/// Returns the number of messages that all partitions have removed, or the error for the client.
fn total_removed(outcomes: Vec<PartitionOutcome>) -> Result<u64, AdminError> {
    let mut removed = 0;
    let mut failure = None;
    for outcome in outcomes {
        removed += outcome.removed;
        // An unknown outcome takes precedence over an error that means "not applied".
        let is_unknown = matches!(failure, Some(MessageError::Log(LogError::Indeterminate, _)));
        if outcome.error.is_some() && !is_unknown {
            failure = outcome.error;
        }
    }
    match failure {
        None => Ok(removed),
        Some(error) if removed > 0 => Err(AdminError::Incomplete(error)),
        Some(error) => Err(error.into()),
    }
}

/// The result of one purge command. It is sent between brokers.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct PurgeReply {
    /// The earliest offset of the partition after the command.
    earliest: Offset,
    /// The number of messages that the command has removed.
    removed: u64,
}

impl PurgeReply {
    /// The released [`PartitionReply`] has no variant for a purge and cannot get one, so the state
    /// machine reports these two numbers in the variant of a publish.
    fn decode(reply: &PartitionReply) -> Result<Self, LogError> {
        match *reply {
            PartitionReply::Published(Published { first, count }) => {
                Ok(Self { earliest: first, removed: count })
            }
            _ => Err(LogError::UnexpectedReply),
        }
    }
}

/// Proposes one [`ExtensionCommand::Purge`] on the leader of a partition.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct PurgePartition {
    before: u64,
    #[serde(deserialize_with = "wire::default_if_absent")]
    request: Option<RequestId>,
}

impl Op for PurgePartition {
    const KIND: OpKind = OpKind::Purge;
    const RUNS_ON: RunsOn = RunsOn::CaughtUpLeader;
    type On = PartitionHandle;
    type Reply = PurgeReply;

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<PurgeReply, MessageError> {
        // A relocation would change the span whose size the command states.
        let _excludes_relocation = ctx.handle.route.relocation_lock.lock().await;
        let command = ExtensionCommand::Purge(self.build_command(&ctx).await?);
        let payload = command.payload(ctx.node().now_ms(), &Records::default());
        let payload = ctx.node().with_request(payload, self.request);
        let reply = propose_leading(&ctx.group, ctx.term()?, payload, OnFullDisk::Allow).await?;
        // Ordered messages may have waited behind the removed ones.
        ctx.handle.route.wake();
        // The remaining messages may pin the purged ones.
        ctx.handle.route.maintenance.notify_one();
        Ok(PurgeReply::decode(&reply)?)
    }
}

impl PurgePartition {
    /// Builds the command.
    ///
    /// The state machine knows only the total size of each span of messages, and a purge can end
    /// inside a span. The leader therefore reads the span of the last removed message from the log,
    /// and states the size of its removed part. It does so even if the span ends with that message,
    /// because a publish can extend the span before the command is applied.
    async fn build_command(self, ctx: &OpContext<PartitionHandle>) -> Result<Purge, LogError> {
        let before = self.before;
        let mut purge = Purge::before(Offset(before));
        let last_removed = Offset(before.saturating_sub(1));
        let find_span = move |machine: &PartitionMachine| machine.state.spans().at(last_removed);
        let span = ctx.group.query(find_span).await?;
        let Some(span) = span.filter(|span| span.first.0 < before) else {
            return Ok(purge);
        };
        // The first remaining message is read too, because the rest of the span starts at its time.
        let mut reader = ChunkReader::new(&ctx.group, span.first.0..span.end().min(before + 1));
        while let Some(entry) = reader.next().await? {
            for chunk in entry.chunks {
                purge.at_ms = chunk.at_ms;
                // The records of a compressed batch have no sizes of their own, so they get equal shares.
                let removed = before.min(chunk.end()) - chunk.first.0;
                purge.span_bytes += chunk.stored_bytes() * removed / chunk.count();
            }
        }
        Ok(purge)
    }
}
