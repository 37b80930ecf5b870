//! `ListPartitionReassignments` and `AlterPartitionReassignments`.
//!
//! The cluster places replicas itself, and would undo a move that a client has requested. A client can
//! therefore watch the moves and choose the preferred leader, but cannot move a replica.

use std::collections::BTreeSet;

use api::auth::Role;
use broker_core::directory::PartitionHandle;
use kafka::protocol::ResponseCode;
use kafka::protocol::apis::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ReassignablePartition,
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka::protocol::apis::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use kafka::{Error, ErrorCode};

use super::Selection;
use crate::client::Client;
use crate::routing;

const AUTOMATIC_PLACEMENT: &str = "the cluster places replicas itself; to move them off a broker, \
    run `quartet broker drain`, and to change their number, set the topic's `replicas`";

impl Client {
    pub(crate) fn list_partition_reassignments(
        &self,
        request: &ListPartitionReassignmentsRequest,
    ) -> ListPartitionReassignmentsResponse {
        let selection = Selection::new(request.topics.as_deref(), |topic| {
            (topic.name.as_str(), topic.partition_indexes.as_slice())
        });
        let mut response = ListPartitionReassignmentsResponse::default();
        for topic in self.known_topics() {
            let selected = selection.partitions_of(&topic).into_iter();
            let moving: Vec<_> =
                selected.filter_map(|partition| self.reassignment(partition)).collect();
            if !moving.is_empty() {
                let ongoing = OngoingTopicReassignment::default().name(topic.name.to_string());
                response.topics.push(ongoing.partitions(moving));
            }
        }
        response
    }

    fn reassignment(&self, partition: &PartitionHandle) -> Option<OngoingPartitionReassignment> {
        let placement = partition.placement();
        let moving = placement.move_.filter(|moving| !moving.cancelled)?;
        let replicas = routing::replicas(&placement).into_iter().chain(moving.add);
        let ongoing = OngoingPartitionReassignment::default()
            .partition_index(partition.number.cast_signed())
            .replicas(self.kafka_ids(replicas))
            .adding_replicas(self.kafka_ids(moving.add))
            .removing_replicas(self.kafka_ids(moving.remove));
        Some(ongoing)
    }

    pub(crate) async fn alter_partition_reassignments(
        &self,
        request: AlterPartitionReassignmentsRequest,
    ) -> AlterPartitionReassignmentsResponse {
        let mut response = AlterPartitionReassignmentsResponse::default()
            .allow_replication_factor_change(request.allow_replication_factor_change);
        if let Err(error) = self.may_use_cluster(Role::Admin) {
            return response.error_code(error.code.into()).error_message(error.message);
        }
        for topic in request.topics {
            let mut results = ReassignableTopicResponse::default();
            for partition in &topic.partitions {
                let reassigned = self.reassign(&topic.name, partition).await;
                self.audit("AlterPartitionReassignments", &topic.name, &reassigned);
                let result = ReassignablePartitionResponse::default()
                    .partition_index(partition.partition_index)
                    .error_code(ResponseCode::of(&reassigned))
                    .error_message(Error::message_of(&reassigned));
                results.partitions.push(result);
            }
            response.responses.push(results.name(topic.name));
        }
        response
    }

    async fn reassign(&self, topic: &str, requested: &ReassignablePartition) -> Result<(), Error> {
        let topic = self.topic(topic).await?;
        let partition = routing::partition(&topic, requested.partition_index)?;
        let placement = partition.placement();
        let Some(ids) = &requested.replicas else {
            return Err(match placement.move_ {
                Some(_) => ErrorCode::PolicyViolation.with(AUTOMATIC_PLACEMENT),
                None => ErrorCode::NoReassignmentInProgress.into(),
            });
        };
        let planned = self.kafka_ids(placement.planned());
        let is_planned = ids.len() == planned.len()
            && ids.iter().collect::<BTreeSet<_>>() == planned.iter().collect();
        let first = placement.planned().find(|node| self.kafka_id(*node).as_ref() == ids.first());
        match first {
            Some(first) if is_planned && first == placement.preferred => Ok(()),
            Some(first) if is_planned => self.transfer_leadership(partition, first).await,
            _ => Err(ErrorCode::InvalidReplicaAssignment.with(AUTOMATIC_PLACEMENT)),
        }
    }
}
