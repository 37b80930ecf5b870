//! Converts between the messages of the protocol and the requests and replies of the coordinator.
//!
//! The functions for requests ignore `group_id`, which selects the coordinator.

pub use super::consumer::conversions::{
    consumer_heartbeat_request, consumer_heartbeat_response, described_consumer_group,
};
use super::{
    Description, ExpectedProtocol, GroupReply, GroupRequest, Join, JoinFeatures, Joined, MemberRef,
    Outcome,
};
use crate::protocol::apis::consumer_group_heartbeat::ConsumerGroupHeartbeatResponse;
use crate::protocol::apis::describe_groups::{DescribedGroup, DescribedGroupMember};
use crate::protocol::apis::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use crate::protocol::apis::join_group::{
    JoinGroupRequest, JoinGroupResponse, JoinGroupResponseMember,
};
use crate::protocol::apis::leave_group::{LeaveGroupRequest, LeaveGroupResponse, MemberResponse};
use crate::protocol::apis::offset_commit::OffsetCommitRequest;
use crate::protocol::apis::offset_fetch::OffsetFetchRequestGroup;
use crate::protocol::apis::sync_group::{SyncGroupRequest, SyncGroupResponse};
use crate::protocol::{RequestHeader, ResponseCode};
use crate::{Error, ErrorCode};

/// The first version of `JoinGroup` with a rebalance timeout apart from the session timeout.
const JOIN_WITH_REBALANCE_TIMEOUT: i16 = 1;
/// The first version of `JoinGroup` whose clients retry after MEMBER_ID_REQUIRED (KIP-394).
const JOIN_WITH_REQUIRED_ID: i16 = 4;
/// The first version of `JoinGroup` whose leader can skip the assignment (KIP-814).
const JOIN_WITH_SKIP_ASSIGNMENT: i16 = 9;
/// The first version of `LeaveGroup` with an array of members.
const LEAVE_WITH_MEMBERS: i16 = 3;

/// Some clients send an empty `group.instance.id` for a member that is not static.
fn non_empty(instance_id: Option<String>) -> Option<String> {
    instance_id.filter(|id| !id.is_empty())
}

fn member(generation: i32, id: String, instance_id: Option<String>) -> MemberRef {
    MemberRef { generation, id, instance_id: non_empty(instance_id) }
}

/// `client_host` is the client's address, as `DescribeGroups` shows it.
#[must_use]
pub fn join_request(
    request: JoinGroupRequest,
    header: &RequestHeader,
    client_host: String,
) -> GroupRequest {
    GroupRequest::Join(join(request, header, client_host))
}

/// Like [`join_request`], for all versions. If the coordinator assigns the partitions, the member gets
/// only topics that have one of the `topic_prefixes`, if any.
#[must_use]
pub fn join_request_with_features(
    request: JoinGroupRequest,
    header: &RequestHeader,
    client_host: String,
    topic_prefixes: Vec<String>,
) -> GroupRequest {
    let can_skip_assignment = header.request_api_version >= JOIN_WITH_SKIP_ASSIGNMENT;
    let features = JoinFeatures { can_skip_assignment, topic_prefixes };
    GroupRequest::JoinWith(join(request, header, client_host), features)
}

fn join(request: JoinGroupRequest, header: &RequestHeader, client_host: String) -> Box<Join> {
    let version = header.request_api_version;
    let rebalance_timeout_ms = if version >= JOIN_WITH_REBALANCE_TIMEOUT {
        request.rebalance_timeout_ms
    } else {
        request.session_timeout_ms
    };
    let protocols = request.protocols.into_iter();
    Box::new(Join {
        member_id: request.member_id,
        instance_id: non_empty(request.group_instance_id),
        client_id: header.client_id.clone().unwrap_or_default(),
        client_host,
        session_timeout_ms: request.session_timeout_ms,
        rebalance_timeout_ms,
        protocol_type: request.protocol_type,
        protocols: protocols.map(|protocol| (protocol.name, protocol.metadata)).collect(),
        can_repeat_with_id: version >= JOIN_WITH_REQUIRED_ID,
    })
}

#[must_use]
pub fn sync_request(request: SyncGroupRequest) -> GroupRequest {
    let sender = member(request.generation_id, request.member_id, request.group_instance_id);
    let assignments = request.assignments.into_iter();
    let assignments = assignments.map(|assigned| (assigned.member_id, assigned.assignment));
    let expected =
        ExpectedProtocol { protocol_type: request.protocol_type, name: request.protocol_name };
    if expected == ExpectedProtocol::default() {
        GroupRequest::Sync(sender, assignments.collect())
    } else {
        GroupRequest::SyncWith(sender, assignments.collect(), expected)
    }
}

#[must_use]
pub fn heartbeat_request(request: HeartbeatRequest) -> GroupRequest {
    let sender = member(request.generation_id, request.member_id, request.group_instance_id);
    GroupRequest::Heartbeat(sender)
}

#[must_use]
pub fn leave_request(request: LeaveGroupRequest, version: i16) -> GroupRequest {
    let leaving = |id, instance_id| member(MemberRef::NO_GENERATION, id, instance_id);
    if version < LEAVE_WITH_MEMBERS {
        return GroupRequest::Leave(vec![leaving(request.member_id, None)]);
    }
    let members = request.members.into_iter();
    let members = members.map(|identity| leaving(identity.member_id, identity.group_instance_id));
    GroupRequest::Leave(members.collect())
}

/// Returns the member that sends a commit.
#[must_use]
pub fn committing_member(request: &OffsetCommitRequest) -> MemberRef {
    let generation = request.generation_id_or_member_epoch;
    member(generation, request.member_id.clone(), request.group_instance_id.clone())
}

/// Returns the member that fetches its offsets, or `None` if the client names none.
#[must_use]
pub fn fetching_member(request: &OffsetFetchRequestGroup) -> Option<MemberRef> {
    let id = request.member_id.clone().unwrap_or_default();
    Some(member(request.member_epoch, id, None)).filter(|sender| !sender.is_anonymous())
}

fn response_code(error: Option<ErrorCode>) -> ResponseCode {
    error.map_or(ResponseCode::NONE, ResponseCode::from)
}

#[must_use]
pub fn join_response(outcome: Outcome) -> JoinGroupResponse {
    match outcome {
        Ok(GroupReply::Joined(joined)) => joined_response(joined),
        Ok(GroupReply::ResumedAsLeader(joined)) => joined_response(joined).skip_assignment(true),
        Ok(GroupReply::MemberIdRequired(member_id)) => JoinGroupResponse::default()
            .error_code(ErrorCode::MemberIdRequired.into())
            .member_id(member_id),
        other => JoinGroupResponse::default().error_code(response_code(other.err())),
    }
}

fn joined_response(joined: Joined) -> JoinGroupResponse {
    let members = joined.members.into_iter().map(|member| {
        JoinGroupResponseMember::default()
            .member_id(member.id)
            .group_instance_id(member.instance_id)
            .metadata(member.metadata)
    });
    JoinGroupResponse::default()
        .generation_id(joined.generation)
        .protocol_name(Some(joined.protocol))
        .leader(joined.leader)
        .member_id(joined.member_id)
        .members(members.collect())
}

#[must_use]
pub fn sync_response(outcome: Outcome) -> SyncGroupResponse {
    match outcome {
        Ok(GroupReply::Assigned(assignment)) => SyncGroupResponse::default().assignment(assignment),
        other => SyncGroupResponse::default().error_code(response_code(other.err())),
    }
}

#[must_use]
pub fn heartbeat_response(outcome: Outcome) -> HeartbeatResponse {
    HeartbeatResponse::default().error_code(response_code(outcome.err()))
}

#[must_use]
pub fn leave_response(outcome: Outcome, version: i16) -> LeaveGroupResponse {
    let mut response = LeaveGroupResponse::default();
    let Ok(GroupReply::Left(members)) = outcome else {
        return response.error_code(response_code(outcome.err()));
    };
    for (member, error) in members {
        let left = MemberResponse::default()
            .member_id(member.id)
            .group_instance_id(member.instance_id)
            .error_code(response_code(error));
        response.members.push(left);
    }
    // Without an array of members, the response itself reports the result of the only member.
    if version < LEAVE_WITH_MEMBERS
        && let Some(only_member) = response.members.first()
    {
        response.error_code = only_member.error_code;
    }
    response
}

/// Returns the entry of a group in the response to `DescribeGroups`.
#[must_use]
pub fn described_group(group_id: String, result: Result<Description, Error>) -> DescribedGroup {
    let error_code = ResponseCode::of(&result);
    let description = result.unwrap_or_default();
    let members = description.members.into_iter().map(|member| {
        DescribedGroupMember::default()
            .member_id(member.id)
            .group_instance_id(member.instance_id)
            .client_id(member.client_id)
            .client_host(member.client_host)
            .member_metadata(member.metadata)
            .member_assignment(member.assignment)
    });
    DescribedGroup::default()
        .error_code(error_code)
        .group_id(group_id)
        .group_state(description.state.name().to_owned())
        .protocol_type(description.protocol_type)
        .protocol_data(description.protocol)
        .members(members.collect())
}

/// Rejects the group protocol of KIP-848, for a server that serves only the classic one.
#[must_use]
pub fn consumer_protocol_rejection() -> ConsumerGroupHeartbeatResponse {
    ConsumerGroupHeartbeatResponse::default()
        .error_code(ErrorCode::UnsupportedVersion.into())
        .error_message(Some("the broker supports only group.protocol=classic".to_owned()))
}
