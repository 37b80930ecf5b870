//! `DescribeCluster`, `DescribeQuorum` and `ListConfigResources`.

use api::auth::Role;
use chassis::wire::CloseReason;
use kafka::protocol::apis::describe_cluster::{
    DescribeClusterBroker, DescribeClusterRequest, DescribeClusterResponse, endpoint_type,
};
use kafka::protocol::apis::describe_quorum::{
    DescribeQuorumRequest, DescribeQuorumResponse, Listener, METADATA_TOPIC, Node, PartitionResult,
    ReplicaState, TopicResult,
};
use kafka::protocol::apis::list_config_resources::{
    ConfigResource, ListConfigResourcesRequest, ListConfigResourcesResponse,
};
use kafka::protocol::apis::{NO_NODE, NO_OFFSET, resource_type};
use kafka::{Error, ErrorCode};

use crate::client::Client;
use crate::errors;

/// The name under which `DescribeQuorum` lists the listener that has none.
const DEFAULT_LISTENER: &str = "default";
const RESOURCE_TYPES: &[i8] = &[
    resource_type::TOPIC,
    resource_type::BROKER,
    resource_type::BROKER_LOGGER,
    resource_type::CLIENT_METRICS,
    resource_type::GROUP,
];

impl Client {
    /// Closes the connection in the same case as `Metadata`.
    pub(crate) async fn describe_cluster(
        &self,
        request: &DescribeClusterRequest,
    ) -> Result<DescribeClusterResponse, CloseReason> {
        let controller_id = self.controller_id().await.ok_or(CloseReason::Finished)?;
        let mut response = DescribeClusterResponse::default();
        if request.endpoint_type != endpoint_type::BROKER {
            let code = match request.endpoint_type {
                endpoint_type::CONTROLLER => ErrorCode::MismatchedEndpointType,
                _ => ErrorCode::UnsupportedEndpointType,
            };
            let message = "the cluster has only brokers; connect with `bootstrap.servers`";
            return Ok(response.error_code(code.into()).error_message(Some(message.to_owned())));
        }
        for broker in self.listed_brokers() {
            if broker.down_for.is_none() || request.include_fenced_brokers {
                let described = DescribeClusterBroker::default()
                    .broker_id(broker.endpoint.id)
                    .host(broker.endpoint.address.host)
                    .port(broker.endpoint.address.port.into())
                    .rack(broker.rack)
                    .is_fenced(broker.down_for.is_some());
                response.brokers.push(described);
            }
        }
        if request.include_cluster_authorized_operations {
            response.cluster_authorized_operations = self.cluster_operations();
        }
        Ok(response.cluster_id(self.server.cluster_id.clone()).controller_id(controller_id))
    }

    /// Describes the Raft group of the catalog, which has the role of Kafka's metadata quorum.
    pub(crate) async fn describe_quorum(
        &self,
        request: DescribeQuorumRequest,
    ) -> DescribeQuorumResponse {
        let mut response = DescribeQuorumResponse::default();
        let catalog = match self.describe_catalog().await {
            Ok(catalog) => catalog,
            Err(error) => {
                return response.error_code(error.code.into()).error_message(error.message);
            }
        };
        for topic in request.topics {
            let partitions = topic.partitions.iter().map(|partition| {
                if topic.topic_name == METADATA_TOPIC && partition.partition_index == 0 {
                    return catalog.clone();
                }
                PartitionResult::default()
                    .partition_index(partition.partition_index)
                    .error_code(ErrorCode::UnknownTopicOrPartition.into())
            });
            let result = TopicResult::default().partitions(partitions.collect());
            response.topics.push(result.topic_name(topic.topic_name));
        }
        for broker in self.listed_brokers() {
            // The Java client rejects the name of a listener unless it is in upper case.
            let listener = Listener::default()
                .name(self.listener.as_deref().unwrap_or(DEFAULT_LISTENER).to_uppercase())
                .host(broker.endpoint.address.host)
                .port(broker.endpoint.address.port);
            response
                .nodes
                .push(Node::default().node_id(broker.endpoint.id).listeners(vec![listener]));
        }
        response
    }

    async fn describe_catalog(&self) -> Result<PartitionResult, Error> {
        self.may_use_cluster(Role::Read)?;
        let quorum = self.broker().cluster.catalog_quorum().await.map_err(errors::of_read)?;
        // The indexes of entries start at 1, so that of the last one is also the end offset.
        let mut result = PartitionResult::default()
            .leader_id(quorum.leader.and_then(|node| self.kafka_id(node)).unwrap_or(NO_NODE))
            .leader_epoch(quorum.term.try_into().unwrap_or(i32::MAX))
            .high_watermark(quorum.commit.cast_signed());
        for member in quorum.members {
            let Some(id) = self.kafka_id(member.node) else { continue };
            let end = member.last.map_or(NO_OFFSET, u64::cast_signed);
            let state = ReplicaState::default().replica_id(id).log_end_offset(end);
            if member.is_voter {
                result.current_voters.push(state);
            } else {
                result.observers.push(state);
            }
        }
        Ok(result)
    }

    /// Only topics and brokers have settings.
    pub(crate) fn list_config_resources(
        &self,
        request: &ListConfigResourcesRequest,
        version: i16,
    ) -> ListConfigResourcesResponse {
        let mut response = ListConfigResourcesResponse::default();
        let types = match &request.resource_types[..] {
            _ if version == 0 => &[resource_type::CLIENT_METRICS],
            [] => RESOURCE_TYPES,
            requested => requested,
        };
        if !types.iter().all(|kind| RESOURCE_TYPES.contains(kind)) {
            return response.error_code(ErrorCode::UnsupportedVersion.into());
        }
        let resource =
            |kind, name| ConfigResource::default().resource_type(kind).resource_name(name);
        if types.contains(&resource_type::BROKER) {
            for broker in self.listed_brokers() {
                let name = broker.endpoint.id.to_string();
                response.config_resources.push(resource(resource_type::BROKER, name));
            }
        }
        if types.contains(&resource_type::TOPIC) {
            for name in self.visible_topics() {
                response.config_resources.push(resource(resource_type::TOPIC, name));
            }
        }
        response
    }
}
