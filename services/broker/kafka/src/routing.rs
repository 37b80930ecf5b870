//! Finds topics, and the broker to which a client must send the requests for a partition.
//!
//! The result depends on the client's listener. A client can reach only the brokers that have a
//! listener of the same name, so any other broker counts as having none.

use std::sync::Arc;
use std::time::Duration;

use broker_core::directory::{
    BrokerView, KafkaAddress, NodeId, PartitionHandle, TopicHandle, is_coordinator_topic,
};
use broker_core::error::NotFound;
use erased::SortErased as _;
use kafka::protocol::Uuid;
use kafka::{Error, ErrorCode};
use messaging::catalog::Placement;
use messaging::ids::Name;
use tokio::time::Instant;

use crate::client::Client;
use crate::errors;

/// The time for which a request waits for this broker's registration. It is shorter than the timeouts
/// of clients, which then try another broker.
const REGISTRATION_WAIT: Duration = Duration::from_secs(2);
const REGISTRATION_POLL: Duration = Duration::from_millis(20);

/// A broker as the clients of one listener reach it.
pub(crate) struct Endpoint {
    /// The broker's Kafka ID.
    pub(crate) id: i32,
    pub(crate) address: KafkaAddress,
}

/// A broker that has the client's listener.
pub(crate) struct ListedBroker {
    pub(crate) endpoint: Endpoint,
    pub(crate) rack: Option<String>,
    /// The time for which the catalog has listed it as down, or `None` if it is up.
    pub(crate) down_for: Option<Duration>,
    /// It is up, and responds to this broker's probes.
    pub(crate) is_responsive: bool,
}

/// The reason that a client sends the requests for a coordinator to this broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CoordinatorRole {
    /// This broker leads the coordinator's partition, as far as it knows.
    Leader,
    /// The client cannot reach the leader.
    Forwarder,
}

pub(crate) fn topic_id(topic: &TopicHandle) -> Uuid {
    Uuid::from_bytes(topic.kafka_id())
}

/// Returns the replicas in Kafka's order, in which the first is the preferred leader.
pub(crate) fn replicas(placement: &Placement) -> Vec<NodeId> {
    let mut nodes: Vec<_> = placement.nodes().collect();
    if let Some(position) = nodes.iter().position(|node| *node == placement.preferred) {
        nodes.rotate_left(position);
    }
    nodes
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

    /// Like [`Self::topic`], by ID.
    pub(crate) async fn topic_by_id(&self, id: Uuid) -> Result<Arc<TopicHandle>, Error> {
        if let Some(topic) = self.known_topic_by_id(id) {
            return Ok(topic);
        }
        self.broker().node.current_directory().await.map_err(errors::of_read)?;
        self.known_topic_by_id(id).ok_or_else(|| ErrorCode::UnknownTopicId.into())
    }

    /// Returns `None` also for a topic that another broker has just created.
    pub(crate) fn known_topic_by_id(&self, id: Uuid) -> Option<Arc<TopicHandle>> {
        let topic = self.broker().node.directory().topic_by_kafka_id(id.to_bytes())?;
        (!is_coordinator_topic(topic.name.as_str())).then_some(topic)
    }

    /// Returns the topic that a request names by `id`, or by `name` if the ID is zero.
    ///
    /// `authorize` checks a name before the lookup, so that a client cannot learn whether a forbidden
    /// topic exists.
    pub(crate) async fn requested_topic(
        &self,
        name: &str,
        id: Uuid,
        authorize: impl Fn(&str) -> Result<(), Error>,
    ) -> Result<Arc<TopicHandle>, Error> {
        if id == Uuid::ZERO {
            authorize(name)?;
            return self.topic(name).await;
        }
        let topic = self.topic_by_id(id).await?;
        // The message of the error would reveal the name.
        authorize(topic.name.as_str()).map_err(|error| error.code)?;
        Ok(topic)
    }

    /// Returns the brokers that have this client's listener, by ID.
    pub(crate) fn listed_brokers(&self) -> Vec<ListedBroker> {
        let mut brokers = Vec::new();
        for (node, view) in self.broker().node.directory().brokers.iter() {
            let Some(endpoint) = self.endpoint(*node, view) else { continue };
            let rack = Some(view.zone.clone()).filter(|zone| !zone.is_empty());
            let down_for = self.down_for(*node, view);
            let is_responsive = self.broker().cluster.is_up(*node, view);
            brokers.push(ListedBroker { endpoint, rack, down_for, is_responsive });
        }
        brokers.sort_erased_by_key(|broker| broker.endpoint.id);
        brokers
    }

    /// Returns the time for which the catalog has listed another broker as down.
    pub(crate) fn down_for(&self, node: NodeId, view: &BrokerView) -> Option<Duration> {
        let local = &self.broker().node;
        let is_down = !view.is_up && node != local.id();
        is_down.then(|| Duration::from_millis(local.now_ms().saturating_sub(view.since_ms)))
    }

    /// Returns the broker for administrative requests, or `None` if this one is not registered. Every
    /// broker forwards them, so it names itself unless it is stalled.
    pub(crate) async fn controller_id(&self) -> Option<i32> {
        let own_id = self.wait_for_own_id().await?;
        if !self.is_broker_stalled() {
            return Some(own_id);
        }
        let up = self.listed_brokers().into_iter().filter(|broker| broker.down_for.is_none());
        up.map(|broker| broker.endpoint.id).find(|id| *id != own_id).or(Some(own_id))
    }

    /// A broker has an ID even if it has no listener.
    pub(crate) fn kafka_id(&self, node: NodeId) -> Option<i32> {
        Some(self.broker().node.directory().brokers.get(&node)?.kafka.id)
    }

    pub(crate) fn kafka_ids(&self, nodes: impl IntoIterator<Item = NodeId>) -> Vec<i32> {
        nodes.into_iter().filter_map(|node| self.kafka_id(node)).collect()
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

    /// Like [`Self::own_id`], but waits for a broker that has just started. It reports that it is ready
    /// before the catalog registers its listener.
    async fn wait_for_own_id(&self) -> Option<i32> {
        let deadline = Instant::now() + REGISTRATION_WAIT;
        while self.own_id().is_none() && !self.is_broker_stalled() && Instant::now() < deadline {
            tokio::time::sleep(REGISTRATION_POLL).await;
        }
        self.own_id()
    }

    /// Returns true if this broker leads the partition, or if the client cannot reach its leader.
    pub(crate) async fn serves(&self, partition: &Arc<PartitionHandle>) -> bool {
        let broker = self.broker();
        let serves_for = |leader| leader == broker.node.id() || self.endpoint_of(leader).is_none();
        // The known leader may be out of date, so it is trusted only to accept a request.
        broker.topics.known_leader(partition).is_some_and(serves_for)
            || broker.topics.find_leader(partition).await.is_some_and(serves_for)
    }

    /// Returns how this broker serves the partition of a coordinator. Fails with the error that makes the
    /// client look for the coordinator if it does not.
    pub(crate) async fn coordinator_role(
        &self,
        partition: &Arc<PartitionHandle>,
    ) -> Result<CoordinatorRole, Error> {
        let broker = self.broker();
        if broker.topics.known_leader(partition) == Some(broker.node.id()) {
            Ok(CoordinatorRole::Leader)
        } else if self.serves(partition).await {
            Ok(CoordinatorRole::Forwarder)
        } else {
            Err(ErrorCode::NotCoordinator.into())
        }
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
        self.broker_for_leader(self.broker().topics.find_leader(partition).await?)
    }

    /// Returns the broker to which the client must send the requests for the partitions of `leader`.
    pub(crate) fn broker_for_leader(&self, leader: NodeId) -> Option<Endpoint> {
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
