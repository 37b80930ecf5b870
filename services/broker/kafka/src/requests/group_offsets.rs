//! `OffsetCommit` and `OffsetFetch`: the committed offsets of consumer groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::auth::Role;
use broker_core::directory::TopicHandle;
use kafka::group::{Committed, GroupRequest, MAX_OFFSET_METADATA_BYTES, Partition, conversions};
use kafka::protocol::ResponseCode;
use kafka::protocol::apis::NO_OFFSET;
use kafka::protocol::apis::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitResponse,
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka::protocol::apis::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestTopic, OffsetFetchResponse, OffsetFetchResponsePartition,
    OffsetFetchResponseTopic,
};
use kafka::{Error, ErrorCode};

use super::groups::unavailable;
use crate::client::Client;
use crate::routing;

type Offsets = BTreeMap<Partition, Committed>;
/// The indexes of some partitions, by topic name.
type PartitionSet = BTreeMap<String, BTreeSet<i32>>;

/// Validates the offset of one partition, and returns it as the coordinator stores it.
fn to_committed(
    topic: &TopicHandle,
    requested: OffsetCommitRequestPartition,
) -> Result<Committed, Error> {
    routing::partition(topic, requested.partition_index)?;
    let mut committed = Committed::default();
    committed.offset = requested.committed_offset;
    committed.metadata = requested.committed_metadata.unwrap_or_default();
    committed.topic_created_ms = topic.entry.created_ms;
    if committed.metadata.len() > MAX_OFFSET_METADATA_BYTES {
        return Err(ErrorCode::OffsetMetadataTooLarge.into());
    }
    Ok(committed)
}

/// A partition that is named twice gets one result, which bounds the size of the response.
fn requested_partitions(topics: Vec<OffsetFetchRequestTopic>) -> PartitionSet {
    let mut partitions = PartitionSet::new();
    for topic in topics {
        partitions.entry(topic.name).or_default().extend(topic.partition_indexes);
    }
    partitions
}

impl Client {
    /// Commits the valid offsets together. An invalid one fails only its own partition.
    pub(super) async fn offset_commit(&self, request: OffsetCommitRequest) -> OffsetCommitResponse {
        let member = conversions::committing_member(&request);
        let mut response = OffsetCommitResponse::default();
        let mut valid = Vec::new();
        for requested in request.topics {
            let topic = self.committable_topic(&request.group_id, &requested.name).await;
            let mut results = Vec::new();
            for partition in requested.partitions {
                let index = partition.partition_index;
                let committed = match &topic {
                    Ok(topic) => to_committed(topic, partition),
                    Err(error) => Err(error.code.into()),
                };
                let result = OffsetCommitResponsePartition::default()
                    .partition_index(index)
                    .error_code(ResponseCode::of(&committed));
                results.push(result);
                if let Ok(committed) = committed {
                    valid.push(((requested.name.clone(), index), committed));
                }
            }
            let topic =
                OffsetCommitResponseTopic::default().name(requested.name).partitions(results);
            response.topics.push(topic);
        }
        if valid.is_empty() {
            return response;
        }
        let commit = GroupRequest::Commit(member, valid);
        if let Err(error) = self.call_group(&request.group_id, commit).await {
            for result in response.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
                if result.error_code == ResponseCode::NONE {
                    result.error_code = error.code.into();
                }
            }
        }
        response
    }

    async fn committable_topic(&self, group: &str, name: &str) -> Result<Arc<TopicHandle>, Error> {
        self.may_use_group(group)?;
        self.may(Role::Consume, name)?;
        self.topic(name).await.map_err(|error| match error.code {
            // Consumers retry a commit only after the errors of a coordinator.
            ErrorCode::NotLeaderOrFollower => ErrorCode::CoordinatorNotAvailable.into(),
            _ => error,
        })
    }

    pub(super) async fn offset_fetch(&self, request: OffsetFetchRequest) -> OffsetFetchResponse {
        let offsets = self.committed_offsets(&request.group_id).await;
        let group_error = ResponseCode::of(&offsets);
        let mut offsets = offsets.unwrap_or_default();
        let partitions = match request.topics {
            Some(topics) => requested_partitions(topics),
            None => self.visible_partitions(&offsets),
        };
        let mut response = OffsetFetchResponse::default().error_code(group_error);
        for (name, indexes) in partitions {
            // Version 1 has no error for the group, so each partition repeats it.
            let error_code = match group_error {
                ResponseCode::NONE => ResponseCode::of(&self.may_describe(&name)),
                _ => group_error,
            };
            let mut results = Vec::new();
            for index in indexes {
                let mut result = OffsetFetchResponsePartition::default()
                    .partition_index(index)
                    .committed_offset(NO_OFFSET)
                    .metadata(Some(String::new()))
                    .error_code(error_code);
                if error_code == ResponseCode::NONE
                    && let Some(committed) = offsets.remove(&(name.clone(), index))
                {
                    result.committed_offset = committed.offset;
                    result.metadata = Some(committed.metadata);
                }
                results.push(result);
            }
            response
                .topics
                .push(OffsetFetchResponseTopic::default().name(name).partitions(results));
        }
        response
    }

    async fn committed_offsets(&self, group: &str) -> Result<Offsets, Error> {
        let partition = self.served_group(group).await?;
        let outcome = self.broker().consumer_groups.offsets(&partition, group).await;
        let offsets = outcome.map_err(unavailable)??;
        Ok(offsets.into_iter().collect())
    }

    /// Returns the partitions that have an offset, without the topics that the client must not see.
    fn visible_partitions(&self, offsets: &Offsets) -> PartitionSet {
        let mut partitions = PartitionSet::new();
        for (topic, index) in offsets.keys() {
            if self.caller.knows(topic) {
                partitions.entry(topic.clone()).or_default().insert(*index);
            }
        }
        partitions
    }
}
