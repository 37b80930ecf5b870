//! Topics: publish, paged reads, SSE fan-out, purge and statistics.

pub(crate) mod all_partitions;
pub mod batches;
mod dry_run;
pub mod fanout;
mod leader;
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

use crate::directory::TopicHandle;
use crate::error::MessageError;
use crate::node::Node;
use crate::route::Router;
use crate::storage_limits::StorageLimiter;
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
