//! The hidden topic of a coordinator, which is created at its first use.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use messaging::catalog::{KafkaCommand, KeyHash};
use messaging::config::Retention;
use messaging::ids::stable_hash;

use crate::catalog::CatalogAdmin;
use crate::directory::PartitionHandle;
use crate::error::{AdminError, LogError, MessageError};
use crate::node::Node;

/// The partition count of the topic when it is created.
const SHARDS: u32 = 8;

/// Finds the partition that stores a key, such as the ID of a group.
#[derive(Clone)]
pub(crate) struct CoordinatorTopic {
    /// One of the names that [`is_coordinator_topic`](crate::directory::is_coordinator_topic) accepts.
    name: &'static str,
    node: Arc<Node>,
    catalog: Arc<CatalogAdmin>,
}

impl CoordinatorTopic {
    pub(crate) fn new(name: &'static str, node: &Arc<Node>, catalog: Arc<CatalogAdmin>) -> Self {
        Self { name, node: node.clone(), catalog }
    }

    /// Returns the partitions. There are none before the topic is created.
    pub(crate) fn partitions(
        &self,
    ) -> BoxFuture<'_, Result<Vec<Arc<PartitionHandle>>, MessageError>> {
        Box::pin(async move {
            let mut directory = self.node.directory();
            if !directory.topics.contains_key(self.name) {
                directory = self.node.current_directory().await?;
            }
            match directory.topics.get(self.name) {
                Some(topic) => Ok(topic.partitions.clone()),
                None => Ok(Vec::new()),
            }
        })
    }

    /// Returns the partitions that this broker leads.
    pub(crate) fn led_partitions(&self) -> Vec<Arc<PartitionHandle>> {
        let directory = self.node.directory();
        let Some(topic) = directory.topics.get(self.name) else { return Vec::new() };
        let led = topic.partitions.iter().filter(|partition| partition.route.led().is_some());
        led.cloned().collect()
    }

    /// Returns the partition that stores a key, if the topic exists.
    pub(crate) async fn find(
        &self,
        key: &str,
    ) -> Result<Option<Arc<PartitionHandle>>, MessageError> {
        let partitions = self.partitions().await?;
        let number = stable_hash(key.as_bytes()).checked_rem(partitions.len() as u64);
        Ok(number.map(|number| partitions[number as usize].clone()))
    }

    /// Like [`Self::find`], but creates the topic.
    pub(crate) fn find_or_create<'a>(
        &'a self,
        key: &'a str,
    ) -> BoxFuture<'a, Result<Arc<PartitionHandle>, AdminError>> {
        Box::pin(async move {
            if let Some(partition) = self.find(key).await? {
                return Ok(partition);
            }
            let create = KafkaCommand::CreateTopic {
                name: self.name.parse().expect("the name is valid"),
                partitions: SHARDS,
                retention: Retention::default(),
                copies: self.catalog.replica_request(None),
                compacted: true,
                key_hash: KeyHash::Fnv,
            };
            self.catalog.create_topic(&create).await?;
            self.find(key).await?.ok_or_else(|| LogError::UnexpectedReply.into())
        })
    }
}
