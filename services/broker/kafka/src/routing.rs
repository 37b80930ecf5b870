//! Finds topics, and the broker to which a client must send the requests for a partition.
//!
//! The result depends on the client's listener. A client can reach only the brokers that have a
//! listener of the same name, so any other broker counts as having none.

use std::sync::Arc;

use broker_core::directory::{BrokerView, KafkaAddress, NodeId, PartitionHandle, TopicHandle};
use broker_core::error::NotFound;
use kafka::{Error, ErrorCode};
use messaging::ids::Name;

use crate::client::Client;
use crate::errors;

/// A broker as the clients of one listener reach it.
pub(crate) struct Endpoint {
    /// The broker's Kafka ID.
    pub(crate) id: i32,
    pub(crate) address: KafkaAddress,
}

pub(crate) fn topic_name(text: &str) -> Result<Name, Error> {
    text.parse().map_err(|error| ErrorCode::InvalidTopic.with(error))
}

pub(crate) fn partition(topic: &TopicHandle, index: i32) -> Result<&Arc<PartitionHandle>, Error> {
    topic.partition(index.cast_unsigned()).map_err(errors::of_read)
}

impl Client {
    /// Returns a topic. One that another broker has just created may need a read of the catalog.
    pub(crate) async fn topic(&self, name: &str) -> Result<Arc<TopicHandle>, Error> {
        let name = topic_name(name)?;
        let node = &self.broker().node;
        match node.directory().topic(&name) {
            Err(NotFound::Topic(_)) => {
                let directory = node.current_directory().await.map_err(errors::of_read)?;
                directory.topic(&name).map_err(errors::of_read)
            }
            found => found.map_err(errors::of_read),
        }
    }

    /// Returns `None` if the broker lacks this client's listener.
    pub(crate) fn endpoint(&self, node: NodeId, view: &BrokerView) -> Option<Endpoint> {
        let address = self.broker().cluster.kafka_address(node, view, self.listener.as_deref())?;
        Some(Endpoint { id: view.kafka.id, address })
    }

    fn endpoint_of(&self, node: NodeId) -> Option<Endpoint> {
        self.endpoint(node, self.broker().node.directory().brokers.get(&node)?)
    }

    /// Returns the Kafka ID of this broker, or `None` until the catalog has registered its listener.
    pub(crate) fn own_id(&self) -> Option<i32> {
        let node = &self.broker().node;
        let directory = node.complete_directory().ok()?;
        Some(self.endpoint(node.id(), directory.brokers.get(&node.id())?)?.id)
    }

    /// Returns true if this broker leads the partition, or if the client cannot reach its leader.
    pub(crate) async fn serves(&self, partition: &Arc<PartitionHandle>) -> bool {
        let broker = self.broker();
        let serves_for = |leader| leader == broker.node.id() || self.endpoint_of(leader).is_none();
        // The known leader may be out of date, so it is trusted only to accept a request.
        broker.topics.known_leader(partition).is_some_and(serves_for)
            || broker.topics.find_leader(partition).await.is_some_and(serves_for)
    }

    /// Fails with the error that makes the client look for the leader, unless this broker serves.
    pub(crate) async fn check_serves(&self, partition: &Arc<PartitionHandle>) -> Result<(), Error> {
        if self.serves(partition).await {
            Ok(())
        } else {
            Err(ErrorCode::NotLeaderOrFollower.into())
        }
    }

    /// Returns the broker to which the client must send the requests for a partition.
    pub(crate) async fn serving_broker(
        &self,
        partition: &Arc<PartitionHandle>,
    ) -> Option<Endpoint> {
        let leader = self.broker().topics.find_leader(partition).await?;
        self.endpoint_of(leader).or_else(|| self.forwarding_broker())
    }

    /// Returns the broker that takes the place of leaders that the client cannot reach. The choice of
    /// the lowest ID lets all brokers agree on it.
    fn forwarding_broker(&self) -> Option<Endpoint> {
        let broker = self.broker();
        let directory = broker.node.directory();
        let up = directory.brokers.iter().filter(|(node, view)| broker.cluster.is_up(**node, view));
        up.filter_map(|(node, view)| self.endpoint(*node, view)).min_by_key(|endpoint| endpoint.id)
    }
}
