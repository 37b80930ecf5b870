//! Kafka's consumer groups.
//!
//! The groups are sharded by name over the partitions of a hidden topic. The leader of a partition
//! coordinates its groups: see [`crate::coordinator`].

pub(crate) mod lag;
mod shard;
mod topics;
mod transactions;

use std::sync::Arc;

use erased::boxed;
use futures_util::future::BoxFuture;
use kafka::ErrorCode;
use kafka::group::{
    Committed, Description, FetchedOffsets, GroupReply, GroupRequest, GroupSummary, GroupType,
    MemberRef, Offset, Outcome, Partition,
};
use messaging::catalog::Catalog;
use serde::{Deserialize, Serialize};

use crate::catalog::CatalogAdmin;
use crate::config::ConsumerGroupSettings;
use crate::coordinator::{self, CoordinatorTopic};
use crate::directory::{GROUPS_TOPIC, PartitionHandle};
use crate::error::{AdminError, LogError, MessageError};
use crate::features::Feature;
use crate::route::served_by::ServedBy;
use crate::route::{Op, OpContext, OpKind, Router, RunsOn};

/// The running group coordinators of this broker.
pub(crate) type Shards = coordinator::Shards<shard::GroupShard>;

/// Routes the requests for a group to its coordinator.
#[derive(Clone)]
pub struct ConsumerGroups {
    router: Arc<Router>,
    topic: CoordinatorTopic,
    pub(crate) shards: Arc<Shards>,
}

impl ConsumerGroups {
    pub(crate) fn new(
        router: &Arc<Router>,
        catalog: Arc<CatalogAdmin>,
        settings: &ConsumerGroupSettings,
    ) -> Self {
        let topic = CoordinatorTopic::new(GROUPS_TOPIC, &router.node, catalog);
        let shards = Arc::new(Shards::new(*settings));
        Self { router: router.clone(), topic, shards }
    }

    /// Returns the partitions of the internal topic. There are none before the first group.
    pub fn partitions(&self) -> BoxFuture<'_, Result<Vec<Arc<PartitionHandle>>, MessageError>> {
        self.topic.partitions()
    }

    /// Returns the partition that stores a group, if the internal topic exists.
    #[boxed]
    pub async fn find(&self, group: &str) -> Result<Option<Arc<PartitionHandle>>, MessageError> {
        self.topic.find(group).await
    }

    /// Like [`Self::find`], but creates the internal topic.
    pub fn find_or_create<'a>(
        &'a self,
        group: &'a str,
    ) -> BoxFuture<'a, Result<Arc<PartitionHandle>, AdminError>> {
        self.topic.find_or_create(group)
    }

    /// Executes a request on the leader of the group's `partition`. An error other than an
    /// [`ErrorCode`] means that no coordinator has replied.
    ///
    /// While a broker runs an older release, the request is [reduced](GroupRequest::for_older_release)
    /// to what that release knows, or fails with [`ErrorCode::UnsupportedVersion`].
    pub fn call<'a>(
        &'a self,
        partition: &'a Arc<PartitionHandle>,
        group: &'a str,
        request: GroupRequest,
    ) -> BoxFuture<'a, Result<Outcome, MessageError>> {
        Box::pin(async move {
            let Some(request) = self.compatible(request).await? else {
                return Ok(Err(ErrorCode::UnsupportedVersion));
            };
            let call = GroupCall { group: group.to_owned(), request };
            self.router.run_with(partition, call, self.shards.clone(), &mut ServedBy::None).await
        })
    }

    /// Like [`Self::call`], but fails unless this broker leads the partition.
    pub fn call_as_leader<'a>(
        &'a self,
        partition: &'a Arc<PartitionHandle>,
        group: &'a str,
        request: GroupRequest,
    ) -> BoxFuture<'a, Result<Outcome, MessageError>> {
        Box::pin(async move {
            let Some(request) = self.compatible(request).await? else {
                return Ok(Err(ErrorCode::UnsupportedVersion));
            };
            let call = GroupCall { group: group.to_owned(), request };
            self.router.run_as_leader(partition, call, self.shards.clone()).await
        })
    }

    /// Returns true if this broker has learned that all brokers know every request and stored record.
    async fn is_upgraded(&self) -> Result<bool, MessageError> {
        Ok(self.router.node.try_supports(Feature::ConsumerProtocol).await?)
    }

    /// Returns the request in a form that every broker can decode, if it has one.
    async fn compatible(
        &self,
        request: GroupRequest,
    ) -> Result<Option<GroupRequest>, MessageError> {
        if self.is_upgraded().await? {
            return Ok(Some(request));
        }
        if let Some(reduced) = request.clone().for_older_release() {
            return Ok(Some(reduced));
        }
        // The rejection ends a client, so it must not rest on a catalog that lags.
        let catalog = self.router.node.catalog_for(Feature::ConsumerProtocol).await?;
        Ok(Feature::ConsumerProtocol.is_supported(&catalog).then_some(request))
    }

    /// Returns the name and the protocol type of each group of one partition.
    #[boxed]
    pub async fn list(
        &self,
        partition: &Arc<PartitionHandle>,
    ) -> Result<Vec<(String, String)>, MessageError> {
        match self.call(partition, "", GroupRequest::List).await? {
            Ok(GroupReply::Listed(groups)) => Ok(groups),
            _ => Err(LogError::UnexpectedReply.into()),
        }
    }

    /// Like [`Self::list`], with the state and the type of each group.
    pub fn summaries<'a>(
        &'a self,
        partition: &'a Arc<PartitionHandle>,
    ) -> BoxFuture<'a, Result<Vec<GroupSummary>, MessageError>> {
        Box::pin(async move {
            let listed = match self.call(partition, "", GroupRequest::ListSummaries).await? {
                Ok(GroupReply::Summaries(summaries)) => return Ok(summaries),
                Ok(GroupReply::Listed(listed)) => listed,
                _ => return Err(LogError::UnexpectedReply.into()),
            };
            // The list of an older release lacks the states.
            let mut summaries = Vec::new();
            for (name, _protocol_type) in listed {
                if let Ok((group_type, description)) = self.describe(partition, &name).await? {
                    summaries.push(GroupSummary::new(name, group_type, description));
                }
            }
            Ok(summaries)
        })
    }

    /// Returns the members of a group in the form that both types of groups share.
    #[boxed]
    pub async fn describe(
        &self,
        partition: &Arc<PartitionHandle>,
        group: &str,
    ) -> Result<Result<(GroupType, Description), ErrorCode>, MessageError> {
        match self.call(partition, group, GroupRequest::Describe).await? {
            Ok(reply) => Ok(Ok(reply.into_description().ok_or(LogError::UnexpectedReply)?)),
            Err(code) => Ok(Err(code)),
        }
    }

    /// Returns the offsets of a group, without those of deleted topics. `sender` is the member that
    /// requests them.
    pub fn fetch_offsets<'a>(
        &'a self,
        partition: &'a Arc<PartitionHandle>,
        group: &'a str,
        sender: Option<MemberRef>,
    ) -> BoxFuture<'a, Result<Result<FetchedOffsets, ErrorCode>, MessageError>> {
        Box::pin(async move {
            let mut fetched = FetchedOffsets::default();
            match self.call(partition, group, GroupRequest::FetchOffsets(sender)).await? {
                Ok(GroupReply::FetchedOffsets(offsets)) => fetched = offsets,
                Ok(GroupReply::Offsets(offsets)) => {
                    for (partition, committed) in offsets {
                        fetched
                            .committed
                            .push((partition, Offset::without_leader_epoch(committed)));
                    }
                }
                Ok(_) => return Err(LogError::UnexpectedReply.into()),
                Err(code) => return Ok(Err(code)),
            }
            let catalog = self.router.node.local_catalog().await?;
            fetched.committed.retain(|((topic, _), offset)| {
                !is_topic_deleted(&catalog, topic, &offset.committed)
            });
            Ok(Ok(fetched))
        })
    }

    /// Returns only the committed offsets of [`Self::fetch_offsets`].
    #[boxed]
    pub async fn offsets(
        &self,
        partition: &Arc<PartitionHandle>,
        group: &str,
    ) -> Result<Result<Vec<(Partition, Committed)>, ErrorCode>, MessageError> {
        Ok(self.fetch_offsets(partition, group, None).await?.map(|fetched| {
            let offsets = fetched.committed.into_iter();
            offsets.map(|(partition, offset)| (partition, offset.committed)).collect()
        }))
    }
}

/// Returns true if the topic of an offset was deleted. A catalog that lags behind the topic's
/// creation does not count it as deleted.
fn is_topic_deleted(catalog: &Catalog, topic: &str, committed: &Committed) -> bool {
    let created_ms = committed.topic_created_ms;
    catalog.now() > created_ms
        && catalog.topics().get(topic).is_none_or(|current| current.created_ms != created_ms)
}

/// A request to the coordinator of a group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GroupCall {
    group: String,
    request: GroupRequest,
}

impl Op<Arc<Shards>> for GroupCall {
    const KIND: OpKind = OpKind::GroupCall;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    type On = PartitionHandle;
    type Reply = Outcome;

    async fn run(
        self,
        ctx: OpContext<PartitionHandle, Arc<Shards>>,
    ) -> Result<Outcome, MessageError> {
        let OpContext { router, handle, group, led, state: shards, .. } = ctx;
        let ctx = OpContext::new(&router, &handle, group, led, ());
        // A deposed leader would return older offsets, or none.
        if self.request.is_read() {
            ctx.confirm().await?;
        }
        Ok(shards.call(&ctx, self).await?)
    }

    /// A member waits for the others during a rebalance, for the longest timeout among them.
    fn wait_ms(&self) -> u64 {
        const REBALANCE_MS: u64 = 30 * 60 * 1_000;
        if self.request.awaits_members() { REBALANCE_MS } else { 0 }
    }
}
