//! `Metadata`: the brokers, topics and leaders, as the clients of one listener see them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api::auth::Role;
use broker_core::directory::{PartitionHandle, TopicHandle};
use broker_core::topics::leader::Leader;
use chassis::wire::CloseReason;
use futures_util::{StreamExt as _, stream};
use kafka::ErrorCode;
use kafka::protocol::Uuid;
use kafka::protocol::apis::NO_NODE;
use kafka::protocol::apis::create_topics::{
    CreatableTopic, DEFAULT_PARTITIONS, DEFAULT_REPLICATION_FACTOR,
};
use kafka::protocol::apis::metadata::{
    MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseBroker,
    MetadataResponsePartition, MetadataResponseTopic,
};

use super::topics::Mode;
use crate::client::Client;
use crate::routing::{self, Endpoint, ListedBroker};

/// Maximum number of topics that are looked up or created together.
const CONCURRENCY: usize = 16;
/// Versions 10 and 11 have a field for the ID in the request, but Kafka rejects its use.
const FIRST_VERSION_WITH_LOOKUP_BY_ID: i16 = 12;
/// The time for which a broker that is down stays in the list, so that a restart does not change it.
const LISTED_WHILE_DOWN: Duration = Duration::from_mins(2);
/// The same for librdkafka, which caches a group's coordinator for this long. Its
/// `send_offsets_to_transaction` hangs if that broker has left the list.
const LISTED_WHILE_DOWN_FOR_LIBRDKAFKA: Duration = Duration::from_mins(15);

/// A topic as the request names it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum TopicKey {
    Name(String),
    Id(Uuid),
}

impl From<MetadataRequestTopic> for TopicKey {
    fn from(topic: MetadataRequestTopic) -> Self {
        if topic.topic_id == Uuid::ZERO {
            Self::Name(topic.name.unwrap_or_default())
        } else {
            Self::Id(topic.topic_id)
        }
    }
}

/// A requested topic, or else its entry in the response, with the error.
type TopicLookup = Result<Arc<TopicHandle>, MetadataResponseTopic>;

/// The treatment of a requested topic that does not exist.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfMissing {
    Create,
    Report,
}

impl Client {
    pub(super) async fn metadata(
        &self,
        request: MetadataRequest,
        version: i16,
    ) -> Result<MetadataResponse, CloseReason> {
        // A closed connection makes the client try another broker until this one is registered.
        let controller_id = self.controller_id().await.ok_or(CloseReason::Finished)?;

        // Version 0 has no null, and requests all topics with an empty array.
        let requested = request.topics.filter(|topics| version > 0 || !topics.is_empty());
        let may_create = requested.is_some()
            && request.allow_auto_topic_creation
            && self.server.settings.auto_create_topics;
        let if_missing = if may_create { IfMissing::Create } else { IfMissing::Report };
        let keys: BTreeSet<TopicKey> = match requested {
            Some(topics) => topics.into_iter().map(TopicKey::from).collect(),
            None => self.visible_topics().into_iter().map(TopicKey::Name).collect(),
        };
        let lookups = keys.into_iter().map(|key| self.look_up_topic(key, if_missing, version));
        let found = stream::iter(lookups).buffered(CONCURRENCY).collect().await;
        let mut topics = self.describe_topics(found).await;
        if request.include_topic_authorized_operations {
            for topic in &mut topics {
                if let Some(name) = &topic.name {
                    topic.topic_authorized_operations = self.topic_operations(name);
                }
            }
        }

        let mut response = MetadataResponse::default()
            .brokers(self.describe_brokers(&topics))
            .cluster_id(Some(self.server.cluster_id.clone()))
            .controller_id(controller_id)
            .topics(topics);
        if request.include_cluster_authorized_operations {
            response.cluster_authorized_operations = self.cluster_operations();
        }
        Ok(response)
    }

    pub(super) fn visible_topics(&self) -> BTreeSet<String> {
        self.known_topics().iter().map(|topic| topic.name.to_string()).collect()
    }

    /// Adds the removed brokers that librdkafka may still have cached. It omits one whose address is in
    /// use again, because the client would take one broker for two.
    fn add_removed_brokers(&self, brokers: &mut Vec<ListedBroker>) {
        let node = &self.broker().node;
        let directory = node.directory();
        for removed in &directory.removed_brokers {
            let time = Duration::from_millis(node.now_ms().saturating_sub(removed.down_since_ms));
            if time < LISTED_WHILE_DOWN_FOR_LIBRDKAFKA
                && let Some(address) = removed.address(self.listener.as_deref())
                && brokers.iter().all(|broker| broker.endpoint.address != *address)
            {
                let endpoint = Endpoint { id: removed.kafka_id, address: address.clone() };
                let down_for = Some(time);
                brokers.push(ListedBroker { endpoint, rack: None, down_for, is_responsive: false });
            }
        }
    }

    /// Returns true if `broker` belongs in this client's list.
    fn should_list(&self, broker: &ListedBroker) -> bool {
        let is_down_for = |limit| broker.down_for.is_some_and(|time| time >= limit);
        if self.is_broker_stalled() {
            // The broker may have returned since this one last heard from the catalog.
            true
        } else if self.is_java {
            // Kafka's tools fail to list groups and transactions unless every listed broker responds.
            broker.down_for.is_none()
        } else if self.is_franz_go() {
            // franz-go keeps a paused coordinator until that broker leaves the list. The client may request
            // the list only once, before the catalog marks the broker down.
            broker.is_responsive
        } else if self.is_librdkafka() {
            !is_down_for(LISTED_WHILE_DOWN_FOR_LIBRDKAFKA)
        } else {
            !is_down_for(LISTED_WHILE_DOWN)
        }
    }

    /// Lists the catalog's brokers, other than those that stay down. It also lists every leader in
    /// `topics`, because clients reject a response that names a leader without an address.
    fn describe_brokers(&self, topics: &[MetadataResponseTopic]) -> Vec<MetadataResponseBroker> {
        let partitions = topics.iter().flat_map(|topic| &topic.partitions);
        let leaders: BTreeSet<i32> = partitions.map(|partition| partition.leader_id).collect();
        let mut brokers = Vec::new();
        let mut listed = self.listed_brokers();
        if self.is_librdkafka() {
            self.add_removed_brokers(&mut listed);
        }
        for broker in listed {
            if self.should_list(&broker) || leaders.contains(&broker.endpoint.id) {
                let ListedBroker { endpoint, rack, .. } = broker;
                let broker = MetadataResponseBroker::default()
                    .node_id(endpoint.id)
                    .host(endpoint.address.host)
                    .port(endpoint.address.port.into())
                    .rack(rack);
                brokers.push(broker);
            }
        }
        brokers
    }

    /// Describes the partitions of all topics together, so that one search finds all leaders.
    async fn describe_topics(&self, found: Vec<TopicLookup>) -> Vec<MetadataResponseTopic> {
        let partitions: Vec<_> =
            found.iter().flatten().flat_map(|topic| &topic.partitions).collect();
        let mut leaders = self.broker().topics.find_leaders(&partitions).await.into_iter();
        let mut topics = Vec::with_capacity(found.len());
        for lookup in found {
            topics.push(match lookup {
                Ok(topic) => MetadataResponseTopic::default()
                    .name(Some(topic.name.to_string()))
                    .topic_id(routing::topic_id(&topic))
                    .partitions(self.describe_partitions(&topic, &topic.partitions, &mut leaders)),
                Err(failure) => failure,
            });
        }
        topics
    }

    async fn look_up_topic(
        &self,
        key: TopicKey,
        if_missing: IfMissing,
        version: i16,
    ) -> TopicLookup {
        let found = match &key {
            TopicKey::Name(name) => self.find_or_create_topic(name, if_missing).await,
            TopicKey::Id(_) if version < FIRST_VERSION_WITH_LOOKUP_BY_ID => {
                Err(ErrorCode::InvalidRequest)
            }
            TopicKey::Id(id) => {
                let found = self.requested_topic("", *id, |name| self.may_describe(name)).await;
                found.map_err(|error| error.code)
            }
        };
        let code = match found {
            Ok(topic) => return Ok(topic),
            // This is the error of a topic after which clients request the metadata again.
            Err(ErrorCode::NotLeaderOrFollower | ErrorCode::RequestTimedOut) => {
                ErrorCode::LeaderNotAvailable
            }
            Err(code) => code,
        };
        let failure = MetadataResponseTopic::default().error_code(code.into());
        Err(match key {
            TopicKey::Name(name) => failure.name(Some(name)),
            TopicKey::Id(id) => failure.topic_id(id),
        })
    }

    async fn find_or_create_topic(
        &self,
        name: &str,
        if_missing: IfMissing,
    ) -> Result<Arc<TopicHandle>, ErrorCode> {
        self.may_describe(name).map_err(|error| error.code)?;
        let found = self.topic(name).await.map_err(|error| error.code);
        let is_missing = matches!(found, Err(ErrorCode::UnknownTopicOrPartition));
        if !is_missing || if_missing == IfMissing::Report || self.may(Role::Admin, name).is_err() {
            return found;
        }
        let new_topic = CreatableTopic::default()
            .name(name.to_owned())
            .num_partitions(DEFAULT_PARTITIONS)
            .replication_factor(DEFAULT_REPLICATION_FACTOR);
        // Another client may have created the topic meanwhile.
        match Box::pin(self.create_topic(&new_topic, Mode::Apply)).await {
            Err(error) if error.code != ErrorCode::TopicAlreadyExists => Err(error.code),
            _ => self.topic(name).await.map_err(|error| error.code),
        }
    }

    /// Takes one item of `leaders` for each partition.
    pub(super) fn describe_partitions(
        &self,
        topic: &TopicHandle,
        partitions: &[Arc<PartitionHandle>],
        leaders: impl IntoIterator<Item = Option<Leader>>,
    ) -> Vec<MetadataResponsePartition> {
        let with_leaders = partitions.iter().zip(leaders);
        with_leaders
            .map(|(partition, leader)| self.describe_partition(topic, partition, leader))
            .collect()
    }

    fn describe_partition(
        &self,
        topic: &TopicHandle,
        partition: &PartitionHandle,
        leader: Option<Leader>,
    ) -> MetadataResponsePartition {
        let index = partition.number.cast_signed();
        let mut response = MetadataResponsePartition::default().partition_index(index);
        if let Some(leader) = leader
            && let Some(serving) = self.broker_for_leader(leader.node)
        {
            response.leader_id = serving.id;
            response.leader_epoch = self.leader_epoch(topic, leader);
        } else {
            response.leader_id = NO_NODE;
            response.error_code = ErrorCode::LeaderNotAvailable.into();
        }
        let directory = self.broker().node.directory();
        for node in routing::replicas(&partition.placement()) {
            let Some(view) = directory.brokers.get(&node) else { continue };
            response.replica_nodes.push(view.kafka.id);
            // Raft has no set of in-sync replicas, so every replica that is up counts as one.
            if self.down_for(node, view).is_none() {
                response.isr_nodes.push(view.kafka.id);
            } else {
                response.offline_replicas.push(view.kafka.id);
            }
        }
        response
    }
}
