//! Expands a [`Response`] to a response of [`protocol`].

use super::{
    Broker, ConfigEntry, Fetched, Header, Metadata, PartitionMetadata, Resource, Response, Results,
    SERVED, Topics,
};
use crate::group::{Committed, Outcome, conversions};
use crate::protocol::apis::alter_configs::{AlterConfigsResourceResponse, AlterConfigsResponse};
use crate::protocol::apis::create_partitions::{
    CreatePartitionsResponse, CreatePartitionsTopicResult,
};
use crate::protocol::apis::create_topics::{CreatableTopicResult, CreateTopicsResponse};
use crate::protocol::apis::delete_groups::{DeletableGroupResult, DeleteGroupsResponse};
use crate::protocol::apis::delete_records::{
    DeleteRecordsPartitionResult, DeleteRecordsResponse, DeleteRecordsTopicResult,
};
use crate::protocol::apis::delete_topics::{DeletableTopicResult, DeleteTopicsResponse};
use crate::protocol::apis::describe_configs::{
    DescribeConfigsResourceResult, DescribeConfigsResponse, DescribeConfigsResult, config_source,
};
use crate::protocol::apis::describe_groups::DescribeGroupsResponse;
use crate::protocol::apis::fetch::{FetchResponse, FetchableTopicResponse, PartitionData};
use crate::protocol::apis::find_coordinator::FindCoordinatorResponse;
use crate::protocol::apis::init_producer_id::InitProducerIdResponse;
use crate::protocol::apis::list_groups::{ListGroupsResponse, ListedGroup};
use crate::protocol::apis::list_offsets::{
    ListOffsetsPartitionResponse, ListOffsetsResponse, ListOffsetsTopicResponse,
};
use crate::protocol::apis::metadata::{
    MetadataResponse, MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use crate::protocol::apis::offset_commit::{
    OffsetCommitResponse, OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use crate::protocol::apis::offset_fetch::{
    OffsetFetchResponse, OffsetFetchResponsePartition, OffsetFetchResponseTopic,
};
use crate::protocol::apis::produce::{
    PartitionProduceResponse, ProduceResponse, TopicProduceResponse,
};
use crate::protocol::apis::sasl_authenticate::SaslAuthenticateResponse;
use crate::protocol::apis::sasl_handshake::SaslHandshakeResponse;
use crate::protocol::apis::{NO_EPOCH, NO_NODE, NO_OFFSET, NO_PORT};
use crate::protocol::{self, ApiKey, Records, ResponseCode};
use crate::{Error, ErrorCode};

pub(super) fn expand(response: &Response, header: &Header) -> protocol::Response {
    match response {
        Response::ApiVersions => SERVED.api_versions_response(header.version).into(),
        Response::SaslHandshake(result) => SaslHandshakeResponse::default()
            .error_code(ResponseCode::of(result))
            .mechanisms(vec!["PLAIN".to_owned()])
            .into(),
        Response::SaslAuthenticate(result) => SaslAuthenticateResponse::default()
            .error_code(ResponseCode::of(result))
            .error_message(Error::message_of(result))
            .into(),
        Response::Metadata(cluster) => metadata(cluster).into(),
        Response::FindCoordinator(result) => find_coordinator(result).into(),
        Response::InitProducerId(Ok(id)) => {
            InitProducerIdResponse::default().producer_id(*id).into()
        }
        Response::InitProducerId(Err(error)) => InitProducerIdResponse::default()
            .error_code(error.code.into())
            .producer_epoch(NO_EPOCH)
            .into(),
        Response::Produce(results) => produce(results).into(),
        Response::Fetch(results) => fetch(results).into(),
        Response::ListOffsets(results) => list_offsets(results).into(),
        Response::DeleteRecords(results) => delete_records(results).into(),
        Response::Membership(outcome) => membership(outcome.clone(), header),
        Response::OffsetCommit(results) => offset_commit(results).into(),
        Response::OffsetFetch(result, offsets) => {
            offset_fetch(offsets).error_code(ResponseCode::of(result)).into()
        }
        Response::DescribeGroups(results) => {
            let results = results.iter().cloned();
            let groups = results.map(|(name, result)| conversions::described_group(name, result));
            DescribeGroupsResponse::default().groups(groups.collect()).into()
        }
        Response::ListGroups(result) => list_groups(result).into(),
        Response::ConsumerGroupHeartbeat => conversions::consumer_protocol_rejection().into(),
        Response::Deleted(results) => deleted(results, header.key),
        Response::Created(results) => created(results, header.key),
        Response::DescribeConfigs(results) => describe_configs(results).into(),
        Response::AlterConfigs(results) => alter_configs(results).into(),
    }
}

fn metadata(metadata: &Metadata) -> MetadataResponse {
    let brokers = metadata.brokers.iter().map(|broker| {
        MetadataResponseBroker::default()
            .node_id(broker.id)
            .host(broker.host.clone())
            .port(broker.port.into())
            .rack(broker.rack.clone())
    });
    let topics = metadata.topics.iter().map(|(name, result)| {
        let numbered = (0..).zip(result.as_deref().unwrap_or_default());
        let partitions = numbered.map(|(index, partition)| partition_metadata(index, partition));
        MetadataResponseTopic::default()
            .error_code(ResponseCode::of(result))
            .name(Some(name.clone()))
            .partitions(partitions.collect())
    });
    MetadataResponse::default()
        .brokers(brokers.collect())
        .cluster_id(Some(metadata.cluster_id.clone()))
        .controller_id(metadata.controller)
        .topics(topics.collect())
}

fn partition_metadata(index: i32, partition: &PartitionMetadata) -> MetadataResponsePartition {
    let mut in_sync = partition.replicas.clone();
    in_sync.retain(|id| !partition.offline.contains(id));
    let response = MetadataResponsePartition::default()
        .partition_index(index)
        .replica_nodes(partition.replicas.clone())
        .isr_nodes(in_sync)
        .offline_replicas(partition.offline.clone());
    match partition.leader {
        Some(leader) => response.leader_id(leader),
        None => response.leader_id(NO_NODE).error_code(ErrorCode::LeaderNotAvailable.into()),
    }
}

fn find_coordinator(result: &Result<Broker, Error>) -> FindCoordinatorResponse {
    match result {
        Ok(broker) => FindCoordinatorResponse::default()
            .node_id(broker.id)
            .host(broker.host.clone())
            .port(broker.port.into()),
        Err(error) => FindCoordinatorResponse::default()
            .error_code(error.code.into())
            .error_message(error.message.clone())
            .node_id(NO_NODE)
            .port(NO_PORT),
    }
}

fn produce(results: &Topics<Result<i64, Error>>) -> ProduceResponse {
    let topics = results.iter().map(|(name, partitions)| {
        let partitions = partitions.iter().map(|(index, result)| {
            PartitionProduceResponse::default()
                .index(*index)
                .error_code(ResponseCode::of(result))
                .base_offset(*result.as_ref().unwrap_or(&NO_OFFSET))
                .error_message(Error::message_of(result))
        });
        TopicProduceResponse::default().name(name.clone()).partition_responses(partitions.collect())
    });
    ProduceResponse::default().responses(topics.collect())
}

fn fetch(results: &Topics<Result<Fetched, Error>>) -> FetchResponse {
    let failed = Fetched { start: NO_OFFSET, end: NO_OFFSET, batches: Vec::new() };
    let topics = results.iter().map(|(name, partitions)| {
        let partitions = partitions.iter().map(|(index, result)| {
            let fetched = result.as_ref().unwrap_or(&failed);
            let mut records = Records::default();
            for batches in &fetched.batches {
                records.push(batches.clone());
            }
            // Without transactions, the last stable offset is the end, and none is aborted.
            PartitionData::default()
                .partition_index(*index)
                .error_code(ResponseCode::of(result))
                .high_watermark(fetched.end)
                .last_stable_offset(fetched.end)
                .log_start_offset(fetched.start)
                .aborted_transactions(Some(Vec::new()))
                .records(Some(records))
        });
        FetchableTopicResponse::default().topic(name.clone()).partitions(partitions.collect())
    });
    FetchResponse::default().responses(topics.collect())
}

fn list_offsets(results: &Topics<Result<(i64, i64), Error>>) -> ListOffsetsResponse {
    let topics = results.iter().map(|(name, partitions)| {
        let partitions = partitions.iter().map(|(index, result)| {
            let response = ListOffsetsPartitionResponse::default().partition_index(*index);
            match result {
                Ok((timestamp, offset)) => response.timestamp(*timestamp).offset(*offset),
                Err(error) => response.error_code(error.code.into()),
            }
        });
        ListOffsetsTopicResponse::default().name(name.clone()).partitions(partitions.collect())
    });
    ListOffsetsResponse::default().topics(topics.collect())
}

fn delete_records(results: &Topics<Result<i64, Error>>) -> DeleteRecordsResponse {
    let topics = results.iter().map(|(name, partitions)| {
        let partitions = partitions.iter().map(|(index, result)| {
            DeleteRecordsPartitionResult::default()
                .partition_index(*index)
                .low_watermark(*result.as_ref().unwrap_or(&NO_OFFSET))
                .error_code(ResponseCode::of(result))
        });
        DeleteRecordsTopicResult::default().name(name.clone()).partitions(partitions.collect())
    });
    DeleteRecordsResponse::default().topics(topics.collect())
}

fn membership(outcome: Outcome, header: &Header) -> protocol::Response {
    match header.key {
        ApiKey::JoinGroup => conversions::join_response(outcome).into(),
        ApiKey::SyncGroup => conversions::sync_response(outcome).into(),
        ApiKey::LeaveGroup => conversions::leave_response(outcome, header.version).into(),
        _ => conversions::heartbeat_response(outcome).into(),
    }
}

fn offset_commit(results: &Topics<Result<(), Error>>) -> OffsetCommitResponse {
    let topics = results.iter().map(|(name, partitions)| {
        let partitions = partitions.iter().map(|(index, result)| {
            OffsetCommitResponsePartition::default()
                .partition_index(*index)
                .error_code(ResponseCode::of(result))
        });
        OffsetCommitResponseTopic::default().name(name.clone()).partitions(partitions.collect())
    });
    OffsetCommitResponse::default().topics(topics.collect())
}

fn offset_fetch(offsets: &Topics<Result<Option<Committed>, Error>>) -> OffsetFetchResponse {
    let absent = Committed { offset: NO_OFFSET, ..Committed::default() };
    let topics = offsets.iter().map(|(name, partitions)| {
        let partitions = partitions.iter().map(|(index, result)| {
            let committed = if let Ok(Some(committed)) = result { committed } else { &absent };
            OffsetFetchResponsePartition::default()
                .partition_index(*index)
                .committed_offset(committed.offset)
                .metadata(Some(committed.metadata.clone()))
                .error_code(ResponseCode::of(result))
        });
        OffsetFetchResponseTopic::default().name(name.clone()).partitions(partitions.collect())
    });
    OffsetFetchResponse::default().topics(topics.collect())
}

fn list_groups(result: &Result<Vec<(String, String)>, Error>) -> ListGroupsResponse {
    let groups = result.iter().flatten().map(|(name, protocol_type)| {
        ListedGroup::default().group_id(name.clone()).protocol_type(protocol_type.clone())
    });
    ListGroupsResponse::default().error_code(ResponseCode::of(result)).groups(groups.collect())
}

fn deleted(results: &Results<()>, api: ApiKey) -> protocol::Response {
    if api == ApiKey::DeleteGroups {
        let groups = results.iter().map(|(name, result)| {
            DeletableGroupResult::default()
                .group_id(name.clone())
                .error_code(ResponseCode::of(result))
        });
        return DeleteGroupsResponse::default().results(groups.collect()).into();
    }
    let topics = results.iter().map(|(name, result)| {
        DeletableTopicResult::default()
            .name(Some(name.clone()))
            .error_code(ResponseCode::of(result))
    });
    DeleteTopicsResponse::default().responses(topics.collect()).into()
}

fn created(results: &Results<()>, api: ApiKey) -> protocol::Response {
    if api == ApiKey::CreatePartitions {
        let topics = results.iter().map(|(name, result)| {
            CreatePartitionsTopicResult::default()
                .name(name.clone())
                .error_code(ResponseCode::of(result))
                .error_message(Error::message_of(result))
        });
        return CreatePartitionsResponse::default().results(topics.collect()).into();
    }
    let topics = results.iter().map(|(name, result)| {
        CreatableTopicResult::default()
            .name(name.clone())
            .error_code(ResponseCode::of(result))
            .error_message(Error::message_of(result))
    });
    CreateTopicsResponse::default().topics(topics.collect()).into()
}

fn describe_configs(
    results: &[(Resource, Result<Vec<ConfigEntry>, Error>)],
) -> DescribeConfigsResponse {
    let results = results.iter().map(|(resource, result)| {
        let is_topic = resource.kind == Resource::TOPIC;
        let configs = result.iter().flatten().map(|entry| {
            let source = match (entry.is_default, is_topic) {
                (true, _) => config_source::DEFAULT_CONFIG,
                (false, true) => config_source::DYNAMIC_TOPIC_CONFIG,
                (false, false) => config_source::STATIC_BROKER_CONFIG,
            };
            DescribeConfigsResourceResult::default()
                .name(entry.name().to_owned())
                .value(Some(entry.value.clone()))
                .read_only(!is_topic)
                .config_source(source)
        });
        DescribeConfigsResult::default()
            .error_code(ResponseCode::of(result))
            .error_message(Error::message_of(result))
            .resource_type(resource.kind)
            .resource_name(resource.name.clone())
            .configs(configs.collect())
    });
    DescribeConfigsResponse::default().results(results.collect())
}

/// Also the response to `IncrementalAlterConfigs`, whose version 0 has the same encoding.
fn alter_configs(results: &[(Resource, Result<(), Error>)]) -> AlterConfigsResponse {
    let responses = results.iter().map(|(resource, result)| {
        AlterConfigsResourceResponse::default()
            .error_code(ResponseCode::of(result))
            .error_message(Error::message_of(result))
            .resource_type(resource.kind)
            .resource_name(resource.name.clone())
    });
    AlterConfigsResponse::default().responses(responses.collect())
}
