//! Seek: moves a subscription to another position in each partition.

use erased::{boxed, join_all};
use messaging::config::Start;
use messaging::ids::{Name, RequestId, SubscriptionId};
use messaging::partition::{PartitionCommand, PartitionReply};
use serde::{Deserialize, Serialize};

use super::Subscriptions;
use crate::catalog::configure::position;
use crate::catalog::pending_moves::AwaitMoves;
use crate::directory::PartitionHandle;
use crate::error::{LogError, MessageError, NotFound};
use crate::route::{OnFullDisk, Op, OpContext, OpKind, RunsOn, wire};
use crate::topics::read::{Locate, ReadPosition, check_offset, offset_in};

/// Maximum number of partitions in which a seek runs concurrently.
const CONCURRENCY: usize = 64;

impl Subscriptions {
    /// Moves a subscription and returns its new position in each partition.
    #[boxed]
    pub async fn seek(
        &self,
        topic: &Name,
        name: &Name,
        to: &ReadPosition,
        request: Option<RequestId>,
    ) -> Result<Vec<u64>, MessageError> {
        let topic = self.node.directory().topic(topic)?;
        let id = topic.subscription(name)?.entry.id;
        if let ReadPosition::Offsets(offsets) = to {
            // A cursor beyond the end is from another history, and would skip the whole backlog.
            for &(partition, offset) in offsets {
                let handle = topic.partition(partition)?;
                let latest = self.router.run(handle, Locate::LATEST).await?;
                check_offset(&self.router, handle, offset, latest).await?;
            }
        }
        let moves = AwaitMoves::of(&self.router, topic.subscriptions.get(name));
        moves.without_forwards().wait(&self.router, &topic).await;
        let mut positions = Vec::with_capacity(topic.partitions.len());
        let deleted = || NotFound::Subscription { topic: topic.name.clone(), name: name.clone() };
        for partitions in topic.partitions.chunks(CONCURRENCY) {
            let mut seeks = Vec::new();
            for partition in partitions {
                let seek = Seek { id, to: start_in(to, partition.number), request };
                seeks.push(self.router.run(partition, seek));
            }
            for offset in join_all(seeks).await {
                positions.push(offset?.ok_or_else(deleted)?);
            }
        }
        Ok(positions)
    }
}

/// Moves a subscription on the leader of one partition. The reply is `None` if it does not exist.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Seek {
    id: SubscriptionId,
    /// `None` keeps the position.
    to: Option<Start>,
    #[serde(deserialize_with = "wire::default_if_absent")]
    request: Option<RequestId>,
}

impl Op for Seek {
    const KIND: OpKind = OpKind::Seek;
    const RUNS_ON: RunsOn = RunsOn::CaughtUpLeader;
    type On = PartitionHandle;
    type Reply = Option<u64>;

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<Option<u64>, MessageError> {
        let Self { id, to, request } = self;
        let OpContext { handle: partition, group, .. } = &ctx;
        let Some(to) = to else {
            let floor = group.query(move |machine| {
                machine.state.subscription(id).map(|subscription| subscription.floor())
            });
            return Ok(Some(floor.await?.unwrap_or_default()));
        };
        let seek = PartitionCommand::Seek { id, to: position(&ctx, to).await? };
        let offset = match ctx.propose_once(&seek, request, OnFullDisk::Reject).await? {
            PartitionReply::Sought(offset) => Some(offset.0),
            PartitionReply::NoSubscription => None,
            _ => return Err(LogError::UnexpectedReply.into()),
        };
        partition.route.wake();
        Ok(offset)
    }
}

/// Returns the target in one partition, or `None` if the position stays.
fn start_in(to: &ReadPosition, partition: u32) -> Option<Start> {
    match to {
        ReadPosition::Start(start) => Some(*start),
        ReadPosition::Offsets(offsets) => offset_in(offsets, partition).map(Start::Offset),
    }
}
