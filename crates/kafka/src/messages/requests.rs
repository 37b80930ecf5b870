//! Reduces the requests of [`protocol`] to a [`Request`].

use super::{ConfigChange, Fetch, NewTopic, Request, Resource};
use crate::DecodeError;
use crate::group::{Committed, conversions};
use crate::protocol::apis::alter_configs::AlterConfigsRequest;
use crate::protocol::apis::create_partitions::CreatePartitionsRequest;
use crate::protocol::apis::create_topics::{
    CreateTopicsRequest, DEFAULT_PARTITIONS, DEFAULT_REPLICATION_FACTOR,
};
use crate::protocol::apis::delete_records::DeleteRecordsRequest;
use crate::protocol::apis::describe_configs::DescribeConfigsRequest;
use crate::protocol::apis::fetch::FetchRequest;
use crate::protocol::apis::find_coordinator::GROUP_KEY_TYPE;
use crate::protocol::apis::incremental_alter_configs::{
    AlterableConfig, IncrementalAlterConfigsRequest, config_operation,
};
use crate::protocol::apis::list_offsets::ListOffsetsRequest;
use crate::protocol::apis::metadata::MetadataRequest;
use crate::protocol::apis::offset_commit::OffsetCommitRequest;
use crate::protocol::apis::offset_fetch::OffsetFetchRequest;
use crate::protocol::apis::produce::ProduceRequest;
use crate::protocol::{self, RequestHeader};

pub(super) fn simplify(
    request: protocol::Request,
    header: &RequestHeader,
) -> Result<Request, DecodeError> {
    use protocol::Request as Wire;
    let version = header.request_api_version;
    Ok(match request {
        Wire::ApiVersions(request) => Request::ApiVersions(request.client_software_name),
        Wire::SaslHandshake(request) => Request::SaslHandshake(request.mechanism),
        Wire::SaslAuthenticate(request) => Request::SaslAuthenticate(request.auth_bytes),
        Wire::Metadata(request) => metadata(request, version),
        Wire::FindCoordinator(request) => {
            Request::FindCoordinator((request.key_type == GROUP_KEY_TYPE).then_some(request.key))
        }
        Wire::InitProducerId(request) => Request::InitProducerId {
            is_transactional: request.transactional_id.is_some_and(|id| !id.is_empty()),
        },
        Wire::Produce(request) => produce(request),
        Wire::Fetch(request) => fetch(request),
        Wire::ListOffsets(request) => list_offsets(request),
        Wire::DeleteRecords(request) => delete_records(request),
        Wire::JoinGroup(request) => {
            let group = request.group_id.clone();
            Request::Membership(group, conversions::join_request(request, header, String::new()))
        }
        Wire::SyncGroup(request) => {
            Request::Membership(request.group_id.clone(), conversions::sync_request(request))
        }
        Wire::Heartbeat(request) => {
            Request::Membership(request.group_id.clone(), conversions::heartbeat_request(request))
        }
        Wire::LeaveGroup(request) => {
            let group = request.group_id.clone();
            Request::Membership(group, conversions::leave_request(request, version))
        }
        Wire::OffsetCommit(request) => offset_commit(request),
        Wire::OffsetFetch(request) => offset_fetch(request),
        Wire::DescribeGroups(request) => Request::DescribeGroups(request.groups),
        Wire::ListGroups(_) => Request::ListGroups,
        Wire::ConsumerGroupHeartbeat(_) => Request::ConsumerGroupHeartbeat,
        Wire::DeleteGroups(request) => Request::DeleteGroups(request.groups_names),
        Wire::CreateTopics(request) => create_topics(request),
        Wire::DeleteTopics(request) => Request::DeleteTopics(request.topic_names),
        Wire::CreatePartitions(request) => create_partitions(request),
        Wire::DescribeConfigs(request) => describe_configs(request),
        Wire::AlterConfigs(request) => alter_configs(request),
        Wire::IncrementalAlterConfigs(request) => incremental_alter_configs(request)?,
        _ => return Err(DecodeError::Unsupported { key: header.request_api_key, version }),
    })
}

fn metadata(request: MetadataRequest, version: i16) -> Request {
    // Version 0 has no null, and requests all topics with an empty array.
    let topics = request.topics.filter(|topics| version > 0 || !topics.is_empty());
    let topics = topics
        .map(|topics| topics.into_iter().map(|topic| topic.name.unwrap_or_default()).collect());
    Request::Metadata { topics, may_create: request.allow_auto_topic_creation }
}

fn produce(request: ProduceRequest) -> Request {
    let batches = request.topic_data.into_iter().map(|topic| {
        let partitions = topic.partition_data.into_iter();
        let partitions =
            partitions.map(|data| (data.index, data.records.unwrap_or_default().into_bytes()));
        (topic.name, partitions.collect())
    });
    Request::Produce { acks: request.acks, batches: batches.collect() }
}

fn fetch(request: FetchRequest) -> Request {
    // A negative limit counts as 0.
    let size = |bytes: i32| usize::try_from(bytes).unwrap_or(0);
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|partition| {
            (partition.partition, (partition.fetch_offset, size(partition.partition_max_bytes)))
        });
        (topic.topic, partitions.collect())
    });
    Request::Fetch(Fetch {
        max_wait_ms: u32::try_from(request.max_wait_ms).unwrap_or(0),
        min_bytes: size(request.min_bytes),
        max_bytes: size(request.max_bytes),
        partitions: topics.collect(),
    })
}

fn list_offsets(request: ListOffsetsRequest) -> Request {
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter();
        let times = partitions.map(|partition| (partition.partition_index, partition.timestamp));
        (topic.name, times.collect())
    });
    Request::ListOffsets(topics.collect())
}

fn delete_records(request: DeleteRecordsRequest) -> Request {
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter();
        let offsets = partitions.map(|partition| (partition.partition_index, partition.offset));
        (topic.name, offsets.collect())
    });
    Request::DeleteRecords(topics.collect())
}

fn offset_commit(request: OffsetCommitRequest) -> Request {
    let member = conversions::committing_member(&request);
    let offsets = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(|partition| {
            let committed = Committed {
                offset: partition.committed_offset,
                metadata: partition.committed_metadata.unwrap_or_default(),
                ..Committed::default()
            };
            (partition.partition_index, committed)
        });
        (topic.name, partitions.collect())
    });
    Request::OffsetCommit { group: request.group_id, member, offsets: offsets.collect() }
}

fn offset_fetch(request: OffsetFetchRequest) -> Request {
    let partitions = request.topics.map(|topics| {
        let topics = topics.into_iter().map(|topic| {
            (topic.name, topic.partition_indexes.into_iter().map(|index| (index, ())).collect())
        });
        topics.collect()
    });
    Request::OffsetFetch { group: request.group_id, partitions }
}

fn create_topics(request: CreateTopicsRequest) -> Request {
    let topics = request.topics.into_iter().map(|topic| {
        let configs = topic.configs.into_iter();
        NewTopic {
            name: topic.name,
            partitions: Some(topic.num_partitions).filter(|count| *count != DEFAULT_PARTITIONS),
            replicas: Some(topic.replication_factor)
                .filter(|count| *count != DEFAULT_REPLICATION_FACTOR),
            has_assignment: !topic.assignments.is_empty(),
            settings: configs.map(|config| ConfigChange::Set(config.name, config.value)).collect(),
        }
    });
    Request::CreateTopics { topics: topics.collect(), is_dry_run: request.validate_only }
}

fn create_partitions(request: CreatePartitionsRequest) -> Request {
    let topics = request.topics.into_iter().map(|topic| NewTopic {
        name: topic.name,
        partitions: Some(topic.count),
        has_assignment: topic.assignments.is_some_and(|assignments| !assignments.is_empty()),
        ..NewTopic::default()
    });
    Request::CreatePartitions { topics: topics.collect(), is_dry_run: request.validate_only }
}

fn describe_configs(request: DescribeConfigsRequest) -> Request {
    let resources = request.resources.into_iter().map(|resource| {
        let names = resource.configuration_keys.filter(|names| !names.is_empty());
        (Resource { kind: resource.resource_type, name: resource.resource_name }, names)
    });
    Request::DescribeConfigs(resources.collect())
}

fn alter_configs(request: AlterConfigsRequest) -> Request {
    let changes = request.resources.into_iter().map(|resource| {
        let configs = resource.configs.into_iter();
        let changes = configs.map(|config| ConfigChange::Set(config.name, config.value)).collect();
        (Resource { kind: resource.resource_type, name: resource.resource_name }, changes)
    });
    let changes = changes.collect();
    Request::AlterConfigs { changes, replaces_all: true, is_dry_run: request.validate_only }
}

fn incremental_alter_configs(
    request: IncrementalAlterConfigsRequest,
) -> Result<Request, DecodeError> {
    let mut changes = Vec::new();
    for resource in request.resources {
        let configs = resource.configs.into_iter().map(config_change).collect::<Result<_, _>>()?;
        let resource = Resource { kind: resource.resource_type, name: resource.resource_name };
        changes.push((resource, configs));
    }
    Ok(Request::AlterConfigs { changes, replaces_all: false, is_dry_run: request.validate_only })
}

fn config_change(config: AlterableConfig) -> Result<ConfigChange, DecodeError> {
    let AlterableConfig { name, value, .. } = config;
    match config.config_operation {
        config_operation::SET => Ok(ConfigChange::Set(name, value)),
        config_operation::DELETE => Ok(ConfigChange::Set(name, None)),
        config_operation::APPEND => Ok(ConfigChange::Append(name, value.unwrap_or_default())),
        config_operation::SUBTRACT => Ok(ConfigChange::Subtract(name, value.unwrap_or_default())),
        _ => Err(DecodeError::Invalid),
    }
}
