//! The membership and the administration of consumer groups.
//!
//! A hash of a group's ID selects a partition of a hidden topic. The leader of that partition runs the
//! group's coordinator.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::auth::Role;
use broker_core::directory::PartitionHandle;
use kafka::group::{GroupReply, GroupRequest, MAX_NAME_BYTES, Outcome, conversions};
use kafka::protocol::apis::delete_groups::{
    DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse,
};
use kafka::protocol::apis::describe_groups::{DescribeGroupsRequest, DescribeGroupsResponse};
use kafka::protocol::apis::find_coordinator::{
    FindCoordinatorRequest, FindCoordinatorResponse, GROUP_KEY_TYPE,
};
use kafka::protocol::apis::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use kafka::protocol::apis::join_group::{JoinGroupRequest, JoinGroupResponse};
use kafka::protocol::apis::leave_group::{LeaveGroupRequest, LeaveGroupResponse};
use kafka::protocol::apis::list_groups::{ListGroupsResponse, ListedGroup};
use kafka::protocol::apis::sync_group::{SyncGroupRequest, SyncGroupResponse};
use kafka::protocol::apis::{NO_NODE, NO_PORT};
use kafka::protocol::{RequestHeader, ResponseCode};
use kafka::{Error, ErrorCode};
use tokio::time::Instant;

use crate::client::Client;
use crate::routing::Endpoint;

/// After this error, a client looks for the coordinator again and retries.
pub(super) fn unavailable(error: impl std::fmt::Display) -> Error {
    ErrorCode::CoordinatorNotAvailable.with(error)
}

impl Client {
    async fn group_partition(&self, group: &str) -> Result<Arc<PartitionHandle>, Error> {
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
        let partition = self.served_group(group).await?;
        let broker = self.broker();
        let call = broker.consumer_groups.call(&partition, group, request);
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

    pub(super) async fn find_coordinator(
        &self,
        request: FindCoordinatorRequest,
    ) -> FindCoordinatorResponse {
        match self.coordinator(&request).await {
            Ok(endpoint) => FindCoordinatorResponse::default()
                .node_id(endpoint.id)
                .host(endpoint.address.host)
                .port(endpoint.address.port.into()),
            Err(error) => FindCoordinatorResponse::default()
                .error_code(error.code.into())
                .error_message(error.message)
                .node_id(NO_NODE)
                .port(NO_PORT),
        }
    }

    async fn coordinator(&self, request: &FindCoordinatorRequest) -> Result<Endpoint, Error> {
        if request.key_type != GROUP_KEY_TYPE {
            return Err(self.no_transactions());
        }
        let partition = self.group_partition(&request.key).await?;
        self.serving_broker(&partition).await.ok_or_else(|| unavailable("the group has no leader"))
    }

    pub(super) async fn join_group(
        &self,
        mut request: JoinGroupRequest,
        header: &RequestHeader,
    ) -> JoinGroupResponse {
        let group = std::mem::take(&mut request.group_id);
        // Kafka's tools expect the format in which Java prints an address.
        let client_host = format!("/{}", self.address.ip().to_canonical());
        let join = conversions::join_request(request, header, client_host);
        let response = conversions::join_response(self.call_as_member(&group, join).await);
        // Of all members, only the leader gets the list of members, once in each rebalance.
        if !response.members.is_empty() {
            let generation = response.generation_id;
            let members = response.members.len();
            tracing::info!(group, generation, members, "consumer group has rebalanced");
            self.server.rebalances.count(&group, Instant::now());
        }
        response
    }

    pub(super) async fn sync_group(&self, mut request: SyncGroupRequest) -> SyncGroupResponse {
        let group = std::mem::take(&mut request.group_id);
        let sync = conversions::sync_request(request);
        conversions::sync_response(self.call_as_member(&group, sync).await)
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
        let leave = conversions::leave_request(request, version);
        conversions::leave_response(self.call_as_member(&group, leave).await, version)
    }

    pub(super) async fn describe_groups(
        &self,
        request: DescribeGroupsRequest,
    ) -> DescribeGroupsResponse {
        let mut response = DescribeGroupsResponse::default();
        let mut seen = BTreeSet::new();
        for group in request.groups {
            // A group that is named twice gets one result, which bounds the size of the response.
            if !seen.insert(group.clone()) {
                continue;
            }
            let description = match self.call_group(&group, GroupRequest::Describe).await {
                Ok(GroupReply::Described(description)) => Ok(description),
                Ok(_) => Err(ErrorCode::UnknownServerError.into()),
                Err(error) => Err(error),
            };
            response.groups.push(conversions::described_group(group, description));
        }
        response
    }

    pub(super) async fn list_groups(&self) -> ListGroupsResponse {
        let listed = self.own_groups().await;
        ListGroupsResponse::default()
            .error_code(ResponseCode::of(&listed))
            .groups(listed.unwrap_or_default())
    }

    /// Clients merge the lists of all brokers, so each lists only the groups that it serves.
    async fn own_groups(&self) -> Result<Vec<ListedGroup>, Error> {
        let groups = &self.broker().consumer_groups;
        let mut listed = Vec::new();
        for partition in groups.partitions().await.map_err(unavailable)? {
            let coordinator =
                self.serving_broker(&partition).await.ok_or(ErrorCode::CoordinatorNotAvailable)?;
            if Some(coordinator.id) != self.own_id() {
                continue;
            }
            for (group, protocol_type) in groups.list(&partition).await.map_err(unavailable)? {
                if self.may_describe_group(&group).is_ok() {
                    listed
                        .push(ListedGroup::default().group_id(group).protocol_type(protocol_type));
                }
            }
        }
        Ok(listed)
    }

    pub(super) async fn delete_groups(&self, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
        let mut response = DeleteGroupsResponse::default();
        for group in request.groups_names {
            let deleted = match self.caller.may(Role::Admin, &group) {
                Ok(()) => self.call_group(&group, GroupRequest::Delete).await,
                Err(_) => Err(ErrorCode::GroupAuthorizationFailed.into()),
            };
            self.audit("DeleteGroups", &group, &deleted);
            let result = DeletableGroupResult::default()
                .group_id(group)
                .error_code(ResponseCode::of(&deleted));
            response.results.push(result);
        }
        response
    }
}
