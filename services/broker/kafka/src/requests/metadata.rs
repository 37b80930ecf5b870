//! `Metadata`: the brokers, topics and leaders, as the clients of one listener see them.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::auth::Role;
use broker_core::directory::{PartitionHandle, TopicHandle};
use chassis::wire::CloseReason;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use kafka::ErrorCode;
use kafka::protocol::apis::NO_NODE;
use kafka::protocol::apis::create_topics::{
    CreatableTopic, DEFAULT_PARTITIONS, DEFAULT_REPLICATION_FACTOR,
};
use kafka::protocol::apis::metadata::{
    MetadataRequest, MetadataResponse, MetadataResponseBroker, MetadataResponsePartition,
    MetadataResponseTopic,
};

use super::topics::Mode;
use crate::client::Client;

/// Maximum number of topics whose leaders are searched together.
const CONCURRENCY: usize = 16;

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
        // These versions have no error for the whole response. A closed connection makes the client
        // try another broker until this one is registered.
        let own_id = self.own_id().ok_or(CloseReason::Finished)?;

        // Version 0 has no null, and requests all topics with an empty array.
        let requested = request.topics.filter(|topics| version > 0 || !topics.is_empty());
        let may_create = requested.is_some()
            && request.allow_auto_topic_creation
            && self.server.settings.auto_create_topics;
        let if_missing = if may_create { IfMissing::Create } else { IfMissing::Report };
        let names: BTreeSet<String> = match requested {
            Some(topics) => {
                topics.into_iter().map(|topic| topic.name.unwrap_or_default()).collect()
            }
            None => self.visible_topics(),
        };
        let topics = names.into_iter().map(|name| self.describe_topic(name, if_missing));
        let topics: Vec<_> = stream::iter(topics).buffered(CONCURRENCY).collect().await;

        // Every broker forwards administrative requests, so each names itself as the controller.
        Ok(MetadataResponse::default()
            .brokers(self.describe_brokers(&topics))
            .cluster_id(Some(self.server.cluster_id.clone()))
            .controller_id(own_id)
            .topics(topics))
    }

    fn visible_topics(&self) -> BTreeSet<String> {
        let directory = self.broker().node.directory();
        let names = directory.user_topics().map(|topic| topic.name.to_string());
        names.filter(|name| self.caller.knows(name)).collect()
    }

    /// Lists the brokers that are up. It also lists every leader in `topics`, because clients reject
    /// a response that names a leader without an address.
    fn describe_brokers(&self, topics: &[MetadataResponseTopic]) -> Vec<MetadataResponseBroker> {
        let partitions = topics.iter().flat_map(|topic| &topic.partitions);
        let leaders: BTreeSet<i32> = partitions.map(|partition| partition.leader_id).collect();
        let mut brokers = Vec::new();
        for (node, view) in self.broker().node.directory().brokers.iter() {
            let Some(endpoint) = self.endpoint(*node, view) else { continue };
            if self.broker().cluster.is_up(*node, view) || leaders.contains(&endpoint.id) {
                let broker = MetadataResponseBroker::default()
                    .node_id(endpoint.id)
                    .host(endpoint.address.host)
                    .port(endpoint.address.port.into())
                    .rack(Some(view.zone.clone()).filter(|zone| !zone.is_empty()));
                brokers.push(broker);
            }
        }
        brokers.sort_by_key(|broker| broker.node_id);
        brokers
    }

    async fn describe_topic(&self, name: String, if_missing: IfMissing) -> MetadataResponseTopic {
        let found = self.find_or_create_topic(&name, if_missing).await;
        let response = MetadataResponseTopic::default().name(Some(name));
        match found {
            Ok(topic) => {
                let partitions = (0..).zip(&topic.partitions);
                let described =
                    partitions.map(|(index, partition)| self.describe_partition(index, partition));
                response.partitions(join_all(described).await)
            }
            // This is the error of a topic after which clients request the metadata again.
            Err(ErrorCode::NotLeaderOrFollower | ErrorCode::RequestTimedOut) => {
                response.error_code(ErrorCode::LeaderNotAvailable.into())
            }
            Err(code) => response.error_code(code.into()),
        }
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

    /// The response has no leader epoch, so clients never ask where a log was truncated.
    async fn describe_partition(
        &self,
        index: i32,
        partition: &Arc<PartitionHandle>,
    ) -> MetadataResponsePartition {
        let response = MetadataResponsePartition::default().partition_index(index);
        let mut response = match self.serving_broker(partition).await {
            Some(leader) => response.leader_id(leader.id),
            None => response.leader_id(NO_NODE).error_code(ErrorCode::LeaderNotAvailable.into()),
        };
        let directory = self.broker().node.directory();
        for node in partition.replica_nodes() {
            let Some(view) = directory.brokers.get(&node) else { continue };
            response.replica_nodes.push(view.kafka.id);
            // Raft has no set of in-sync replicas, so every replica that is up counts as one.
            if self.broker().cluster.is_up(node, view) {
                response.isr_nodes.push(view.kafka.id);
            } else {
                response.offline_replicas.push(view.kafka.id);
            }
        }
        response
    }
}
