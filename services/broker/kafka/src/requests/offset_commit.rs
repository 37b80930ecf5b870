//! `OffsetCommit` and `TxnOffsetCommit`: storing the offsets of a consumer group.

use std::sync::Arc;

use api::auth::Role;
use broker_core::directory::TopicHandle;
use kafka::group::{
    Committed, Committer, GroupRequest, MAX_OFFSET_METADATA_BYTES, Offset, conversions,
};
use kafka::protocol::apis::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponse, OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka::protocol::apis::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
};
use kafka::protocol::{ResponseCode, Uuid};
use kafka::transaction::Producer;
use kafka::{Error, ErrorCode};

use super::transactions::group_participant;
use crate::client::Client;
use crate::routing;

/// The first version of `OffsetCommit` whose clients know the errors of the consumer protocol.
const WITH_MEMBER_EPOCH: i16 = 9;
/// The first version of `TxnOffsetCommit` that adds its group to the transaction.
const WITH_IMPLICIT_ADD: i16 = 5;

/// Validates the offset of one partition, and returns it as the coordinator stores it.
fn to_offset(
    topic: &TopicHandle,
    requested: OffsetCommitRequestPartition,
) -> Result<Offset, Error> {
    routing::partition(topic, requested.partition_index)?;
    let mut committed = Committed::default();
    committed.offset = requested.committed_offset;
    committed.metadata = requested.committed_metadata.unwrap_or_default();
    committed.topic_created_ms = topic.entry.created_ms;
    if committed.metadata.len() > MAX_OFFSET_METADATA_BYTES {
        return Err(ErrorCode::OffsetMetadataTooLarge.into());
    }
    let mut offset = Offset::without_leader_epoch(committed);
    offset.leader_epoch = requested.committed_leader_epoch.max(Offset::NO_LEADER_EPOCH);
    Ok(offset)
}

/// Returns the coordinator's error as the committing client can understand it.
fn understood_error(code: ErrorCode, committer: Committer) -> ErrorCode {
    let is_later_code = matches!(code, ErrorCode::GroupIdNotFound | ErrorCode::StaleMemberEpoch);
    if is_later_code && committer != Committer::Client {
        ErrorCode::IllegalGeneration
    } else {
        code
    }
}

/// Consumers retry a request for offsets only after the errors of a coordinator.
pub(super) fn retriable(error: Error) -> Error {
    match error.code {
        ErrorCode::NotLeaderOrFollower => ErrorCode::CoordinatorNotAvailable.into(),
        _ => error,
    }
}

fn as_plain_commit(request: TxnOffsetCommitRequest) -> OffsetCommitRequest {
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(|partition| {
            OffsetCommitRequestPartition::default()
                .partition_index(partition.partition_index)
                .committed_offset(partition.committed_offset)
                .committed_leader_epoch(partition.committed_leader_epoch)
                .committed_metadata(partition.committed_metadata)
        });
        OffsetCommitRequestTopic::default().name(topic.name).partitions(partitions.collect())
    });
    OffsetCommitRequest::default()
        .group_id(request.group_id)
        .generation_id_or_member_epoch(request.generation_id_or_member_epoch)
        .member_id(request.member_id)
        .group_instance_id(request.group_instance_id)
        .topics(topics.collect())
}

fn as_transactional_response(response: OffsetCommitResponse) -> TxnOffsetCommitResponse {
    let topics = response.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(|partition| {
            TxnOffsetCommitResponsePartition::default()
                .partition_index(partition.partition_index)
                .error_code(partition.error_code)
        });
        TxnOffsetCommitResponseTopic::default().name(topic.name).partitions(partitions.collect())
    });
    TxnOffsetCommitResponse::default().topics(topics.collect())
}

impl Client {
    /// Adds the names of the topics that a request identifies by ID, for its span.
    pub(super) fn add_topic_names(&self, request: &mut OffsetCommitRequest) {
        for requested in request.topics.iter_mut().filter(|topic| topic.topic_id != Uuid::ZERO) {
            if let Some(topic) = self.known_topic_by_id(requested.topic_id) {
                requested.name = topic.name.to_string();
            }
        }
    }

    pub(super) async fn offset_commit(
        &self,
        request: OffsetCommitRequest,
        version: i16,
    ) -> OffsetCommitResponse {
        let committer =
            if version >= WITH_MEMBER_EPOCH { Committer::Client } else { Committer::ClassicClient };
        let access = self.may_use_group(&request.group_id);
        self.commit(request, committer, access).await
    }

    pub(super) async fn txn_offset_commit(
        &self,
        request: TxnOffsetCommitRequest,
        version: i16,
    ) -> TxnOffsetCommitResponse {
        let committer =
            Committer::Producer { id: request.producer_id, epoch: request.producer_epoch };
        let access = self.admit_to_transaction(&request, version).await;
        as_transactional_response(self.commit(as_plain_commit(request), committer, access).await)
    }

    /// Authorizes the request, and adds its group to the transaction unless the producer does that itself.
    async fn admit_to_transaction(
        &self,
        request: &TxnOffsetCommitRequest,
        version: i16,
    ) -> Result<(), Error> {
        let id = &request.transactional_id;
        self.may_use_transactional_id(id)?;
        self.may_use_group(&request.group_id)?;
        if version < WITH_IMPLICIT_ADD {
            return Ok(());
        }
        let producer = Producer::new(request.producer_id, request.producer_epoch);
        let participants = group_participant(&request.group_id)?;
        self.add_for_write(id, producer, participants, ErrorCode::CoordinatorLoadInProgress).await
    }

    /// Commits the valid offsets together. An invalid one fails only its own partition, and an error in
    /// `access` fails all of them.
    async fn commit(
        &self,
        request: OffsetCommitRequest,
        committer: Committer,
        access: Result<(), Error>,
    ) -> OffsetCommitResponse {
        let member = conversions::committing_member(&request);
        let mut response = OffsetCommitResponse::default();
        let mut valid = Vec::new();
        for requested in request.topics {
            let topic = match &access {
                Ok(()) => self.consumed_topic(&requested.name, requested.topic_id).await,
                Err(error) => Err(error.code.into()),
            };
            let mut results = Vec::new();
            for partition in requested.partitions {
                let index = partition.partition_index;
                let offset = match &topic {
                    Ok(topic) => to_offset(topic, partition),
                    Err(error) => Err(error.code.into()),
                };
                let result = OffsetCommitResponsePartition::default()
                    .partition_index(index)
                    .error_code(ResponseCode::of(&offset));
                results.push(result);
                if let Ok(topic) = &topic
                    && let Ok(offset) = offset
                {
                    valid.push(((topic.name.to_string(), index), offset));
                }
            }
            let topic = OffsetCommitResponseTopic::default()
                .name(requested.name)
                .topic_id(requested.topic_id)
                .partitions(results);
            response.topics.push(topic);
        }
        if valid.is_empty() {
            return response;
        }
        let commit = GroupRequest::CommitAs(committer, member, valid);
        if let Err(error) = self.call_group(&request.group_id, commit).await {
            for result in response.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
                if result.error_code == ResponseCode::NONE {
                    result.error_code = understood_error(error.code, committer).into();
                }
            }
        }
        response
    }

    /// Returns a topic whose offsets the client may change.
    pub(super) async fn consumed_topic(
        &self,
        name: &str,
        id: Uuid,
    ) -> Result<Arc<TopicHandle>, Error> {
        let topic = self.requested_topic(name, id, |name| self.may(Role::Consume, name)).await;
        topic.map_err(retriable)
    }
}
