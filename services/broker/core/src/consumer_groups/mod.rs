//! Kafka's consumer groups.
//!
//! The groups are sharded by name over the partitions of an internal compacted topic, which gives
//! them the replication, placement and backups of any topic. The leader of a partition coordinates
//! its groups: see [`shard`].

pub(crate) mod lag;
mod shard;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use kafka::ErrorCode;
use kafka::group::{Committed, GroupReply, GroupRequest, Outcome, Partition};
use messaging::catalog::{Catalog, KafkaCommand, KeyHash};
use messaging::config::Retention;
use messaging::ids::stable_hash;
use serde::{Deserialize, Serialize};

use crate::catalog::CatalogAdmin;
use crate::config::ConsumerGroupSettings;
use crate::directory::{GROUPS_TOPIC, PartitionHandle};
use crate::error::{AdminError, LogError, MessageError};
use crate::route::served_by::ServedBy;
use crate::route::{Op, OpContext, OpKind, Router, RunsOn};
pub(crate) use shard::Shards;

/// The partition count of the internal topic when it is created.
const SHARDS: u32 = 8;

/// Routes the requests for a group to its coordinator.
#[derive(Clone)]
pub struct ConsumerGroups {
    router: Arc<Router>,
    catalog: Arc<CatalogAdmin>,
    pub(crate) shards: Arc<Shards>,
}

impl ConsumerGroups {
    pub(crate) fn new(
        router: &Arc<Router>,
        catalog: Arc<CatalogAdmin>,
        settings: &ConsumerGroupSettings,
    ) -> Self {
        Self { router: router.clone(), catalog, shards: Arc::new(Shards::new(settings)) }
    }

    /// Returns the partitions of the internal topic. There are none before the first group.
    pub fn partitions(&self) -> BoxFuture<'_, Result<Vec<Arc<PartitionHandle>>, MessageError>> {
        Box::pin(async move {
            let mut directory = self.router.node.directory();
            if !directory.topics.contains_key(GROUPS_TOPIC) {
                directory = self.router.node.current_directory().await?;
            }
            match directory.topics.get(GROUPS_TOPIC) {
                Some(topic) => Ok(topic.partitions.clone()),
                None => Ok(Vec::new()),
            }
        })
    }

    /// Returns the partition that stores a group, if the internal topic exists.
    pub async fn find(&self, group: &str) -> Result<Option<Arc<PartitionHandle>>, MessageError> {
        let partitions = self.partitions().await?;
        let number = stable_hash(group.as_bytes()).checked_rem(partitions.len() as u64);
        Ok(number.map(|number| partitions[number as usize].clone()))
    }

    /// Like [`Self::find`], but creates the internal topic.
    pub fn find_or_create<'a>(
        &'a self,
        group: &'a str,
    ) -> BoxFuture<'a, Result<Arc<PartitionHandle>, AdminError>> {
        Box::pin(async move {
            if let Some(partition) = self.find(group).await? {
                return Ok(partition);
            }
            let create = KafkaCommand::CreateTopic {
                name: GROUPS_TOPIC.parse().expect("the name is valid"),
                partitions: SHARDS,
                retention: Retention::default(),
                copies: self.catalog.replica_request(None),
                compacted: true,
                key_hash: KeyHash::Fnv,
            };
            self.catalog.create_topic(&create).await?;
            self.find(group).await?.ok_or_else(|| LogError::UnexpectedReply.into())
        })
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
        Ok(shards.call(&ctx, self.group, self.request).await?)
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
