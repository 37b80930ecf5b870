//! The brokers, topics and leaders as Kafka clients see them.

use std::collections::BTreeSet;
use std::sync::Arc;

use broker_core::directory::{BrokerView, Directory, NodeId, PartitionHandle, TopicHandle};
use broker_core::error::NotFound;
use futures_util::{StreamExt as _, stream};
use kafka::messages::{self, Metadata, NewTopic, PartitionMetadata};
use kafka::{Error, ErrorCode};
use messaging::ids::Name;

use super::{Client, errors};

/// Maximum number of topics whose leaders are searched together.
const CONCURRENCY: usize = 16;

pub(crate) fn topic_name(text: &str) -> Result<Name, Error> {
    text.parse().map_err(|error| ErrorCode::InvalidTopic.with(error))
}

fn describe_broker(view: &BrokerView) -> Option<messages::Broker> {
    let mut broker = messages::Broker::default();
    (broker.host, broker.port) = view.kafka.address.clone()?;
    (broker.id, broker.rack) = (view.kafka.id, Some(view.zone.clone()).filter(|it| !it.is_empty()));
    Some(broker)
}

impl Client {
    /// Returns a topic. One that another broker has just created may need a read of the catalog.
    pub(crate) async fn topic(&self, name: &str) -> Result<Arc<TopicHandle>, Error> {
        let (name, node) = (topic_name(name)?, &self.broker().node);
        match node.directory().topic(&name) {
            Err(NotFound::Topic(_)) => {
                let directory = node.current_directory().await.map_err(errors::of_read)?;
                directory.topic(&name).map_err(errors::of_read)
            }
            found => found.map_err(errors::of_read),
        }
    }

    /// Returns a partition for which this broker is the one that clients must use.
    pub(crate) async fn served_partition(
        &self,
        topic: &TopicHandle,
        number: i32,
    ) -> Result<Arc<PartitionHandle>, Error> {
        let partition = topic.partition(number.cast_unsigned()).map_err(errors::of_read)?;
        match self.serves(partition).await {
            true => Ok(partition.clone()),
            false => Err(ErrorCode::NotLeaderOrFollower.into()),
        }
    }

    /// Returns true if this broker leads the partition, or its leader has no listener.
    pub(crate) async fn serves(&self, partition: &Arc<PartitionHandle>) -> bool {
        let node = &self.broker().node;
        let is_served = |leader: NodeId| {
            leader == node.id()
                || node.directory().brokers.get(&leader).and_then(describe_broker).is_none()
        };
        self.broker().topics.known_leader(partition).is_some_and(is_served)
            || self.leader(partition).await.is_some_and(is_served)
    }

    async fn leader(&self, partition: &Arc<PartitionHandle>) -> Option<NodeId> {
        self.broker().topics.find_leader(partition).await
    }

    fn is_up(&self, node: NodeId, view: &BrokerView) -> bool {
        self.broker().cluster.is_up(node, view)
    }

    /// Returns the brokers that have a listener and are up.
    fn listening<'a>(
        &'a self,
        directory: &'a Directory,
    ) -> impl Iterator<Item = messages::Broker> + 'a {
        let up = directory.brokers.iter().filter(|(node, view)| self.is_up(**node, view));
        up.filter_map(|(_, view)| describe_broker(view))
    }

    /// Returns the broker to which clients send the requests for a partition.
    pub(crate) async fn serving_broker(
        &self,
        partition: &Arc<PartitionHandle>,
    ) -> Option<messages::Broker> {
        let (leader, directory) = (self.leader(partition).await?, self.broker().node.directory());
        let own = directory.brokers.get(&leader).and_then(describe_broker);
        own.or_else(|| self.listening(&directory).min_by_key(|broker| broker.id))
    }

    /// Returns `None` until this broker's address is in the catalog.
    pub(crate) fn own_id(&self) -> Option<i32> {
        let node = &self.broker().node;
        Some(describe_broker(node.complete_directory().ok()?.brokers.get(&node.id())?)?.id)
    }

    pub(crate) async fn metadata(
        &self,
        names: Option<Vec<String>>,
        may_create: bool,
    ) -> Option<Metadata> {
        let mut metadata = Metadata::default();
        (metadata.controller, metadata.cluster_id) =
            (self.own_id()?, self.server.cluster_id.clone());
        let directory = self.broker().node.directory();
        let may_create = may_create && names.is_some() && self.server.settings.auto_create_topics;
        let names: BTreeSet<_> = names.map(BTreeSet::from_iter).unwrap_or_else(|| {
            let all = directory.user_topics().map(|topic| topic.name.to_string());
            all.filter(|name| self.caller.knows(name)).collect()
        });
        let topics = names.into_iter().map(|name| async move {
            let partitions = self.describe_topic(&name, may_create).await;
            (name, partitions)
        });
        metadata.topics = stream::iter(topics).buffered(CONCURRENCY).collect().await;
        let partitions = metadata.topics.iter().filter_map(|(_, it)| it.as_ref().ok()).flatten();
        let leaders: BTreeSet<_> = partitions.filter_map(|partition| partition.leader).collect();
        let directory = self.broker().node.directory();
        let brokers = directory.brokers.iter();
        let listed =
            brokers.filter(|(node, it)| self.is_up(**node, it) || leaders.contains(&it.kafka.id));
        metadata.brokers = listed.filter_map(|(_, view)| describe_broker(view)).collect();
        metadata.brokers.sort_by_key(|broker| broker.id);
        Some(metadata)
    }

    async fn describe_topic(
        &self,
        name: &str,
        may_create: bool,
    ) -> Result<Vec<PartitionMetadata>, Error> {
        self.may_describe(name)?;
        let mut topic = self.topic(name).await;
        let is_unknown =
            topic.as_ref().is_err_and(|it| it.code == ErrorCode::UnknownTopicOrPartition);
        if is_unknown && may_create && self.may(api::auth::Role::Admin, name).is_ok() {
            let mut new = NewTopic::default();
            name.clone_into(&mut new.name);
            topic = match Box::pin(self.create_topic(&new, false)).await {
                Err(error) if error.code != ErrorCode::TopicAlreadyExists => Err(error),
                _ => self.topic(name).await,
            };
        }
        let topic = topic.map_err(|error| match error.code {
            ErrorCode::NotLeaderOrFollower | ErrorCode::RequestTimedOut => {
                ErrorCode::LeaderNotAvailable.into()
            }
            _ => error,
        })?;
        let partitions =
            topic.partitions.iter().map(|partition| self.describe_partition(partition));
        Ok(futures_util::future::join_all(partitions).await)
    }

    async fn describe_partition(&self, partition: &Arc<PartitionHandle>) -> PartitionMetadata {
        let mut described = PartitionMetadata::default();
        described.leader = self.serving_broker(partition).await.map(|broker| broker.id);
        let directory = self.broker().node.directory();
        for node in partition.replica_nodes() {
            let Some(view) = directory.brokers.get(&node) else { continue };
            described.replicas.push(view.kafka.id);
            described.offline.extend((!self.is_up(node, view)).then_some(view.kafka.id));
        }
        described
    }
}
