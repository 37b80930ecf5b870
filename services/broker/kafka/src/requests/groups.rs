//! The requests of the members of consumer groups, in the classic and the consumer protocol.
//!
//! A hash of a group's ID selects a partition of a hidden topic. The leader of that partition runs the
//! group's coordinator.

use std::sync::Arc;

use api::auth::Role;
use broker_core::directory::PartitionHandle;
use kafka::group::{
    Committer, ConsumerHeartbeatReply, GroupReply, GroupRequest, MAX_NAME_BYTES, Outcome,
    conversions,
};
use kafka::protocol::apis::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
};
use kafka::protocol::apis::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use kafka::protocol::apis::join_group::{JoinGroupRequest, JoinGroupResponse};
use kafka::protocol::apis::leave_group::{LeaveGroupRequest, LeaveGroupResponse};
use kafka::protocol::apis::sync_group::{SyncGroupRequest, SyncGroupResponse};
use kafka::protocol::{RequestHeader, ResponseCode};
use kafka::{Error, ErrorCode};
use tokio::time::Instant;

use crate::client::Client;
use crate::routing::CoordinatorRole;

/// The first version of `SyncGroup` that names the group's protocol (KIP-559).
const SYNC_WITH_PROTOCOL: i16 = 5;
/// Maximum length of a client's reason for a rebalance in the log.
const MAX_REASON_BYTES: usize = 255;

/// Logs the reason that a client gives for joining or leaving (KIP-800).
fn log_reason(group: &str, reason: Option<&str>) {
    if let Some(reason) = reason.filter(|reason| !reason.is_empty()) {
        let reason = &reason[..reason.floor_char_boundary(MAX_REASON_BYTES)];
        tracing::debug!(group, reason, "a member has joined or left a consumer group");
    }
}

/// After this error, a client looks for the coordinator again and retries.
pub(super) fn unavailable(error: impl std::fmt::Display) -> Error {
    ErrorCode::CoordinatorNotAvailable.with(error)
}

impl Client {
    pub(super) async fn group_partition(&self, group: &str) -> Result<Arc<PartitionHandle>, Error> {
        self.may_describe_group(group)?;
        if !(1..=MAX_NAME_BYTES).contains(&group.len()) {
            let message = format_args!("a group ID must have 1 to {MAX_NAME_BYTES} bytes");
            return Err(ErrorCode::InvalidGroupId.with(message));
        }
        self.broker().consumer_groups.find_or_create(group).await.map_err(unavailable)
    }

    /// Returns the partition of a group, if the client must reach the group through this broker.
    pub(super) async fn served_group(&self, group: &str) -> Result<Arc<PartitionHandle>, Error> {
        let partition = self.group_partition(group).await?;
        if !self.serves(&partition).await {
            return Err(ErrorCode::NotCoordinator.into());
        }
        Ok(partition)
    }

    /// Sends a request to the coordinator of a group.
    pub(super) async fn call_group(
        &self,
        group: &str,
        request: GroupRequest,
    ) -> Result<GroupReply, Error> {
        let partition = self.group_partition(group).await?;
        let role = self.coordinator_role(&partition).await?;
        let broker = self.broker();
        let is_transactional =
            matches!(request, GroupRequest::CommitAs(Committer::Producer { .. }, ..));
        // After a stall, forwarded offsets could replace those of the producer's next transaction.
        let call = if is_transactional && role == CoordinatorRole::Leader {
            broker.consumer_groups.call_as_leader(&partition, group, request)
        } else {
            broker.consumer_groups.call(&partition, group, request)
        };
        // A join can wait for minutes, which must not delay a shutdown.
        match broker.node.draining.run_until_cancelled(call).await {
            Some(Ok(outcome)) => outcome.map_err(Error::from),
            Some(Err(unreachable)) => Err(unavailable(unreachable)),
            None => Err(ErrorCode::NotCoordinator.into()),
        }
    }

    /// Like [`Self::call_group`], for a request that needs the right to be a member.
    async fn call_as_member(&self, group: &str, request: GroupRequest) -> Outcome {
        self.may_use_group(group).map_err(|error| error.code)?;
        self.call_group(group, request).await.map_err(|error| error.code)
    }

    /// Kafka's tools expect the format in which Java prints an address.
    fn member_host(&self) -> String {
        format!("/{}", self.address.ip().to_canonical())
    }

    pub(super) async fn join_group(
        &self,
        mut request: JoinGroupRequest,
        header: &RequestHeader,
    ) -> JoinGroupResponse {
        let group = std::mem::take(&mut request.group_id);
        let protocol_type = request.protocol_type.clone();
        let member_id = request.member_id.clone();
        let reason = request.reason.take();
        let prefixes = self.caller.prefixes().to_vec();
        let join =
            conversions::join_request_with_features(request, header, self.member_host(), prefixes);
        let mut response = conversions::join_response(self.call_as_member(&group, join).await);
        if response.error_code == ResponseCode::NONE {
            // All members of a group have the same protocol type.
            response.protocol_type = Some(protocol_type);
            log_reason(&group, reason.as_deref());
        } else if response.member_id.is_empty() {
            response.member_id = member_id;
        }
        // Of all members, only the leader gets the list of members, once in each rebalance.
        if !response.members.is_empty() && !response.skip_assignment {
            let generation = response.generation_id;
            let members = response.members.len();
            tracing::info!(group, generation, members, "consumer group has rebalanced");
            self.server.rebalances.count(&group, Instant::now());
        }
        response
    }

    pub(super) async fn sync_group(
        &self,
        mut request: SyncGroupRequest,
        version: i16,
    ) -> SyncGroupResponse {
        let group = std::mem::take(&mut request.group_id);
        let protocol_type = request.protocol_type.clone();
        let protocol_name = request.protocol_name.clone();
        if version >= SYNC_WITH_PROTOCOL && (protocol_type.is_none() || protocol_name.is_none()) {
            return conversions::sync_response(Err(ErrorCode::InconsistentGroupProtocol));
        }
        let sync = conversions::sync_request(request);
        let response = conversions::sync_response(self.call_as_member(&group, sync).await);
        if response.error_code != ResponseCode::NONE {
            return response;
        }
        // The coordinator has checked that these are the values of the group.
        response.protocol_type(protocol_type).protocol_name(protocol_name)
    }

    pub(super) async fn heartbeat(&self, mut request: HeartbeatRequest) -> HeartbeatResponse {
        let group = std::mem::take(&mut request.group_id);
        let heartbeat = conversions::heartbeat_request(request);
        conversions::heartbeat_response(self.call_as_member(&group, heartbeat).await)
    }

    pub(super) async fn leave_group(
        &self,
        mut request: LeaveGroupRequest,
        version: i16,
    ) -> LeaveGroupResponse {
        let group = std::mem::take(&mut request.group_id);
        let reason = request.members.first_mut().and_then(|member| member.reason.take());
        let outcome =
            self.call_as_member(&group, conversions::leave_request(request, version)).await;
        if outcome.is_ok() {
            log_reason(&group, reason.as_deref());
        }
        conversions::leave_response(outcome, version)
    }

    pub(super) async fn consumer_group_heartbeat(
        &self,
        request: ConsumerGroupHeartbeatRequest,
        header: &RequestHeader,
    ) -> ConsumerGroupHeartbeatResponse {
        let result = self.try_consumer_group_heartbeat(request, header).await;
        let interval_ms = self.server.settings.consumer_heartbeat_interval_ms;
        conversions::consumer_heartbeat_response(result, interval_ms.try_into().unwrap_or(i32::MAX))
    }

    async fn try_consumer_group_heartbeat(
        &self,
        request: ConsumerGroupHeartbeatRequest,
        header: &RequestHeader,
    ) -> Result<ConsumerHeartbeatReply, Error> {
        let group = request.group_id.clone();
        self.may_use_group(&group)?;
        for topic in request.subscribed_topic_names.iter().flatten() {
            self.may(Role::Consume, topic)?;
        }
        let prefixes = self.caller.prefixes().to_vec();
        let heartbeat =
            conversions::consumer_heartbeat_request(request, header, self.member_host(), prefixes)?;
        let GroupReply::ConsumerHeartbeat(reply) = self.call_group(&group, heartbeat).await? else {
            return Err(ErrorCode::UnknownServerError.into());
        };
        if let Some(epoch) = reply.new_group_epoch {
            tracing::info!(group, epoch, "consumer group has a new target assignment");
            self.server.rebalances.count(&group, Instant::now());
        }
        Ok(reply)
    }
}
