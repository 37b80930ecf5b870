//! Kafka's consumer groups.
//!
//! The groups are sharded by name over the partitions of a hidden topic. The leader of a partition
//! coordinates its groups: see [`crate::coordinator`].

pub(crate) mod lag;
mod shard;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use kafka::ErrorCode;
use kafka::group::{Committed, GroupReply, GroupRequest, Outcome, Partition};
use messaging::catalog::Catalog;
use serde::{Deserialize, Serialize};

use crate::catalog::CatalogAdmin;
use crate::config::ConsumerGroupSettings;
use crate::coordinator::{self, CoordinatorTopic};
use crate::directory::{GROUPS_TOPIC, PartitionHandle};
use crate::error::{AdminError, LogError, MessageError};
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
        Self { router: router.clone(), topic, shards: Arc::new(Shards::new(*settings)) }
    }

    /// Returns the partitions of the internal topic. There are none before the first group.
    pub fn partitions(&self) -> BoxFuture<'_, Result<Vec<Arc<PartitionHandle>>, MessageError>> {
        self.topic.partitions()
    }

    /// Returns the partition that stores a group, if the internal topic exists.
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
    pub fn call<'a>(
        &'a self,
        partition: &'a Arc<PartitionHandle>,
        group: &'a str,
        request: GroupRequest,
    ) -> BoxFuture<'a, Result<Outcome, MessageError>> {
        Box::pin(async move {
            let call = GroupCall { group: group.to_owned(), request };
            self.router.run_with(partition, call, self.shards.clone(), &mut ServedBy::None).await
        })
    }

    /// Returns the name and the protocol type of each group of one partition.
    pub async fn list(
        &self,
        partition: &Arc<PartitionHandle>,
    ) -> Result<Vec<(String, String)>, MessageError> {
        match self.call(partition, "", GroupRequest::List).await? {
            Ok(GroupReply::Listed(groups)) => Ok(groups),
            _ => Err(LogError::UnexpectedReply.into()),
        }
    }

    /// Returns the committed offsets of a group, without those of deleted topics.
    pub async fn offsets(
        &self,
        partition: &Arc<PartitionHandle>,
        group: &str,
    ) -> Result<Result<Vec<(Partition, Committed)>, ErrorCode>, MessageError> {
        let mut offsets = match self.call(partition, group, GroupRequest::Offsets).await? {
            Ok(GroupReply::Offsets(offsets)) => offsets,
            Ok(_) => return Err(LogError::UnexpectedReply.into()),
            Err(code) => return Ok(Err(code)),
        };
        let catalog = self.router.node.local_catalog().await?;
        offsets.retain(|((topic, _), committed)| !is_topic_deleted(&catalog, topic, committed));
        Ok(Ok(offsets))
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
        let OpContext { router, handle, group, led, state: shards } = ctx;
        let ctx = OpContext::new(&router, &handle, group, led, ());
        // A deposed leader would return older offsets, or none.
        if matches!(
            self.request,
            GroupRequest::Offsets | GroupRequest::Describe | GroupRequest::List
        ) {
            ctx.confirm().await?;
        }
        Ok(shards.call(&ctx, self).await?)
    }

    /// A member waits for the others during a rebalance, for the longest timeout among them.
    fn wait_ms(&self) -> u64 {
        const REBALANCE_MS: u64 = 30 * 60 * 1_000;
        if matches!(self.request, GroupRequest::Join(_) | GroupRequest::Sync(..)) {
            REBALANCE_MS
        } else {
            0
        }
    }
}
