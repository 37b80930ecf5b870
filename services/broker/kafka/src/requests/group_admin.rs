//! The requests that list, describe and delete consumer groups.

use std::collections::BTreeSet;

use api::auth::Role;
use kafka::group::{
    ConsumerGroupDescription, Description, GroupReply, GroupRequest, GroupSummary, State,
    conversions,
};
use kafka::protocol::ResponseCode;
use kafka::protocol::apis::consumer_group_describe::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse,
};
use kafka::protocol::apis::delete_groups::{
    DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse,
};
use kafka::protocol::apis::describe_groups::{DescribeGroupsRequest, DescribeGroupsResponse};
use kafka::protocol::apis::list_groups::{ListGroupsRequest, ListGroupsResponse, ListedGroup};
use kafka::{Error, ErrorCode};

use super::groups::unavailable;
use crate::auth::denied;
use crate::client::Client;

/// The first version of `DescribeGroups` that reports a missing group as an error (KIP-1043).
const DESCRIBE_WITH_NOT_FOUND: i16 = 6;

/// A group that is named twice gets one result, which bounds the size of the response.
fn distinct(mut groups: Vec<String>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    groups.retain(|group| seen.insert(group.clone()));
    groups
}

/// An empty filter selects everything.
fn selects(filter: &BTreeSet<String>, name: &str) -> bool {
    filter.is_empty() || filter.contains(&name.to_lowercase())
}

fn normalized(filter: &[String]) -> BTreeSet<String> {
    filter.iter().map(|name| name.trim().to_lowercase()).collect()
}

fn not_found(group: &str) -> Error {
    ErrorCode::GroupIdNotFound.with(format_args!("the group `{group}` does not exist"))
}

/// After this error, an administrator's client tries the API for the other type.
fn other_type(group: &str, expected: &str) -> Error {
    ErrorCode::GroupIdNotFound.with(format_args!("the group `{group}` is not a {expected} group"))
}

impl Client {
    pub(super) async fn describe_groups(
        &self,
        request: DescribeGroupsRequest,
        version: i16,
    ) -> DescribeGroupsResponse {
        let mut response = DescribeGroupsResponse::default();
        for group in distinct(request.groups) {
            let result = match self.call_group(&group, GroupRequest::Describe).await {
                Ok(GroupReply::Described(found)) if found.state != State::Dead => Ok(found),
                Ok(_) if version < DESCRIBE_WITH_NOT_FOUND => Ok(Description::default()),
                Ok(GroupReply::Described(_)) => Err(not_found(&group)),
                Ok(_) => Err(other_type(&group, "classic")),
                Err(error) => Err(error),
            };
            let message = Error::message_of(&result);
            let mut described = conversions::described_group(group, result).error_message(message);
            if request.include_authorized_operations && described.error_code == ResponseCode::NONE {
                described.authorized_operations = self.group_operations(&described.group_id);
            }
            response.groups.push(described);
        }
        response
    }

    pub(super) async fn consumer_group_describe(
        &self,
        request: ConsumerGroupDescribeRequest,
    ) -> ConsumerGroupDescribeResponse {
        let mut response = ConsumerGroupDescribeResponse::default();
        for group in distinct(request.group_ids) {
            let result = self.describe_consumers(&group).await;
            let mut described = conversions::described_consumer_group(group, result);
            if request.include_authorized_operations && described.error_code == ResponseCode::NONE {
                described.authorized_operations = self.group_operations(&described.group_id);
            }
            response.groups.push(described);
        }
        response
    }

    async fn describe_consumers(&self, group: &str) -> Result<ConsumerGroupDescription, Error> {
        let description = match self.call_group(group, GroupRequest::Describe).await? {
            GroupReply::DescribedConsumers(description) => description,
            GroupReply::Described(classic) if classic.state == State::Dead => {
                return Err(not_found(group));
            }
            _ => return Err(other_type(group, "consumer")),
        };
        if !description.topic_names().all(|topic| self.caller.knows(topic)) {
            let message = "the group reads a topic outside the prefixes of the token";
            return Err(ErrorCode::TopicAuthorizationFailed.with(message));
        }
        Ok(description)
    }

    pub(super) async fn list_groups(&self, request: &ListGroupsRequest) -> ListGroupsResponse {
        let own_groups = self.own_groups().await;
        let mut response = ListGroupsResponse::default().error_code(ResponseCode::of(&own_groups));
        let states = normalized(&request.states_filter);
        let types = normalized(&request.types_filter);
        for group in own_groups.unwrap_or_default() {
            let state = group.state.name();
            let group_type = group.group_type.name();
            if selects(&states, state)
                && selects(&types, group_type)
                && self.may_describe_group(&group.name).is_ok()
            {
                let listed = ListedGroup::default()
                    .group_id(group.name)
                    .protocol_type(group.protocol_type)
                    .group_state(state.to_owned())
                    .group_type(group_type.to_owned());
                response.groups.push(listed);
            }
        }
        response
    }

    /// Clients merge the lists of all brokers, so each lists only the groups that it serves.
    async fn own_groups(&self) -> Result<Vec<GroupSummary>, Error> {
        let groups = &self.broker().consumer_groups;
        let mut listed = Vec::new();
        for partition in groups.partitions().await.map_err(unavailable)? {
            let coordinator =
                self.serving_broker(&partition).await.ok_or(ErrorCode::CoordinatorNotAvailable)?;
            if Some(coordinator.id) == self.own_id() {
                listed.extend(groups.summaries(&partition).await.map_err(unavailable)?);
            }
        }
        Ok(listed)
    }

    /// Deleting a group, or some of its offsets, needs the role `admin`.
    pub(super) fn may_delete_group(&self, group: &str) -> Result<(), Error> {
        let allowed = self.caller.may(Role::Admin, group);
        allowed.map_err(denied(ErrorCode::GroupAuthorizationFailed))
    }

    pub(super) async fn delete_groups(&self, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
        let mut response = DeleteGroupsResponse::default();
        for group in distinct(request.groups_names) {
            let deleted = match self.may_delete_group(&group) {
                Ok(()) => self.call_group(&group, GroupRequest::Delete).await,
                Err(error) => Err(error),
            };
            self.audit("DeleteGroups", &group, &deleted);
            let result = DeletableGroupResult::default()
                .group_id(group)
                .error_code(ResponseCode::of(&deleted))
                .error_message(Error::message_of(&deleted));
            response.results.push(result);
        }
        response
    }
}
