//! Topics: publish, paged reads, SSE fan-out, purge and statistics.

pub(crate) mod all_partitions;
pub mod batches;
pub mod compression;
pub(crate) mod dedup_lookup;
mod dry_run;
pub mod fanout;
pub mod fetch;
pub(crate) mod former_partitions;
pub mod incarnation;
pub mod leader;
pub mod offsets;
pub mod ordered;
pub(crate) mod outage;
pub(crate) mod producer_horizon;
pub mod publish;
pub(crate) mod purge;
pub mod read;
pub mod stats;
pub(crate) mod transactions;
pub mod wildcard;

use std::sync::Arc;

use futures_util::future::BoxFuture;

use crate::directory::TopicHandle;
use crate::error::MessageError;
use crate::features::Feature;
use crate::node::Node;
use crate::route::Router;
use crate::storage_limits::StorageLimiter;
use crate::trace::Hop;
use fanout::{Fanout, TopicSubscriber};
use read::Reader;

/// The operations on the messages of topics.
#[derive(Clone)]
pub struct Topics {
    node: Arc<Node>,
    router: Arc<Router>,
    fanout: Arc<Fanout>,
    storage_limiter: Arc<StorageLimiter>,
}

impl Topics {
    pub(crate) fn new(router: &Arc<Router>, storage_limiter: Arc<StorageLimiter>) -> Self {
        let fanout = Arc::new(Fanout::new(router));
        Self { node: router.node.clone(), router: router.clone(), fanout, storage_limiter }
    }

    /// Returns a read of the position in its trace of the message at `offset`, or `None` if the
    /// partition does not exist.
    pub fn hop_at(
        &self,
        topic: &str,
        partition: u32,
        offset: u64,
    ) -> Option<BoxFuture<'static, Option<Hop>>> {
        let partition = self.node.directory().topics.get(topic)?.partition(partition).ok()?.clone();
        let router = self.router.clone();
        Some(Box::pin(async move {
            let page =
                router.run(&partition, read::ReadPage { from: offset, max: 1 }).await.ok()?;
            let message = page.messages.first().filter(|message| message.offset == offset)?;
            Hop::of(&message.record.envelope.attributes)
        }))
    }

    /// Returns true once every broker can read stored batches. Until then, the broker stores and serves
    /// Kafka's records as 0.2.0 does.
    pub async fn stores_batches(&self) -> bool {
        self.node.supports(Feature::StoredBatches).await
    }

    /// Starts the grace period of each partition of the topic that has no reachable leader.
    pub fn detect_outages(&self, topic: &TopicHandle) {
        for partition in &topic.partitions {
            self.router.is_down(partition);
        }
    }

    /// Continues from the reader's positions with a live subscription.
    pub fn subscribe(&self, reader: &Reader) -> Result<TopicSubscriber, MessageError> {
        TopicSubscriber::new(&self.fanout, reader)
    }
}
