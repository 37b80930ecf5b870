//! Converts the messages of the consumer protocol.

use super::assignors::Assignor;
use super::types::{
    ConsumerDescription, ConsumerGroupDescription, ConsumerHeartbeat, ConsumerHeartbeatReply,
    JOIN_EPOCH, PAUSE_EPOCH, PartitionSet, TopicAssignment, TopicPartition, by_topic,
};
use crate::NamePattern;
use crate::codec::Uuid;
use crate::group::{GroupRequest, MAX_NAME_BYTES};
use crate::protocol::RequestHeader;
use crate::protocol::apis::consumer_group_describe as describe;
use crate::protocol::apis::consumer_group_heartbeat::{
    Assignment, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, TopicPartitions,
};
use crate::{Error, ErrorCode};

/// The first version of `ConsumerGroupHeartbeat` in which the client must choose its ID (KIP-1082).
const HEARTBEAT_WITH_OWN_ID: i16 = 1;
/// The values of `member_type`.
const CLASSIC_MEMBER: i8 = 0;
const CONSUMER_MEMBER: i8 = 1;

/// Returns the first fault of a heartbeat's fields.
fn fault(request: &ConsumerGroupHeartbeatRequest, version: i16) -> Option<&'static str> {
    let is_blank = |text: &str| text.trim().is_empty();
    let is_join = request.member_epoch == JOIN_EPOCH;
    let needs_member_id = !is_join || version >= HEARTBEAT_WITH_OWN_ID;
    let instance_id = request.instance_id.as_deref();
    let longest_id = request.member_id.len().max(instance_id.map_or(0, str::len));
    let has_subscription =
        request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some();
    let owns_nothing = request.topic_partitions.as_ref().is_some_and(Vec::is_empty);
    let faults = [
        (is_blank(&request.group_id), "the group ID is empty"),
        (needs_member_id && is_blank(&request.member_id), "the member ID is empty"),
        (instance_id.is_some_and(is_blank), "the instance ID is empty"),
        (longest_id > MAX_NAME_BYTES, "the member ID or the instance ID is too long"),
        (request.rack_id.as_deref().is_some_and(is_blank), "the rack ID is empty"),
        (request.member_epoch < PAUSE_EPOCH, "the member epoch is invalid"),
        (
            request.member_epoch == PAUSE_EPOCH && instance_id.is_none(),
            "only a member with an instance ID can leave temporarily",
        ),
        (is_join && request.rebalance_timeout_ms < 0, "a join must have a rebalance timeout"),
        (is_join && !owns_nothing, "a join must have an empty list of partitions"),
        (is_join && !has_subscription, "a join must have topic names or a pattern"),
    ];
    faults.into_iter().find(|(is_present, _)| *is_present).map(|(_, message)| message)
}

fn assignor_named(name: &str) -> Result<Assignor, Error> {
    Assignor::ALL.into_iter().find(|assignor| assignor.name() == name).ok_or_else(|| {
        let known = Assignor::ALL.map(Assignor::name).join(" or ");
        ErrorCode::UnsupportedAssignor
            .with(format_args!("set group.remote.assignor to {known}, instead of `{name}`"))
    })
}

fn owned_partitions(topics: Vec<TopicPartitions>) -> PartitionSet {
    let mut owned = PartitionSet::new();
    for TopicPartitions { topic_id, partitions, .. } in topics {
        for number in partitions {
            owned.insert(TopicPartition { topic: topic_id.to_bytes(), number });
        }
    }
    owned
}

/// Validates a heartbeat. The member gets only topics that have one of the `topic_prefixes`, if any.
pub fn consumer_heartbeat_request(
    request: ConsumerGroupHeartbeatRequest,
    header: &RequestHeader,
    client_host: String,
    topic_prefixes: Vec<String>,
) -> Result<GroupRequest, Error> {
    if let Some(message) = fault(&request, header.request_api_version) {
        return Err(ErrorCode::InvalidRequest.with(message));
    }
    let assignor = request.server_assignor.as_deref().map(assignor_named).transpose()?;
    if let Some(pattern) = &request.subscribed_topic_regex
        && let Err(reason) = NamePattern::compile(pattern)
    {
        let message = format_args!("the subscribed pattern is invalid ({reason}): {pattern}");
        return Err(ErrorCode::InvalidRegularExpression.with(message));
    }
    Ok(GroupRequest::ConsumerHeartbeat(Box::new(ConsumerHeartbeat {
        member_id: request.member_id,
        epoch: request.member_epoch,
        instance_id: request.instance_id,
        rack_id: request.rack_id,
        client_id: header.client_id.clone().unwrap_or_default(),
        client_host,
        rebalance_timeout_ms: request.rebalance_timeout_ms.try_into().ok(),
        topic_names: request.subscribed_topic_names,
        pattern: request.subscribed_topic_regex,
        topic_prefixes,
        assignor,
        owned: request.topic_partitions.map(owned_partitions),
    })))
}

/// Explains the coordinator's errors that end a client, and that its user must act on.
const fn advice(code: ErrorCode) -> Option<&'static str> {
    match code {
        ErrorCode::GroupIdNotFound => Some(
            "the group does not use the consumer protocol; if it has classic members with a custom \
             assignor, stop them or use another group ID",
        ),
        ErrorCode::UnreleasedInstanceId => Some(
            "another member has this group.instance.id; stop it, or wait until its session expires",
        ),
        ErrorCode::GroupMaxSizeReached => Some(
            "the group has too many members, subscriptions or patterns, or its coordinator stores \
             too many groups; delete unused consumer groups",
        ),
        ErrorCode::UnsupportedVersion => {
            Some("a broker runs an older release; upgrade it, or set group.protocol=classic")
        }
        _ => None,
    }
}

#[must_use]
pub fn consumer_heartbeat_response(
    result: Result<ConsumerHeartbeatReply, Error>,
    heartbeat_interval_ms: i32,
) -> ConsumerGroupHeartbeatResponse {
    let reply = match result {
        Ok(reply) => reply,
        Err(error) => {
            return ConsumerGroupHeartbeatResponse::default()
                .error_code(error.code.into())
                .error_message(error.message.or_else(|| advice(error.code).map(str::to_owned)));
        }
    };
    let assignment = reply.assignment.map(|partitions| {
        let topics = by_topic(&partitions).into_iter().map(|(id, numbers)| {
            TopicPartitions::default().topic_id(Uuid::from_bytes(id)).partitions(numbers)
        });
        Assignment::default().topic_partitions(topics.collect())
    });
    let has_left = reply.epoch < JOIN_EPOCH;
    ConsumerGroupHeartbeatResponse::default()
        .member_id(Some(reply.member_id))
        .member_epoch(reply.epoch)
        .heartbeat_interval_ms(if has_left { 0 } else { heartbeat_interval_ms })
        .assignment(assignment)
}

/// Returns the entry of a group in the response to `ConsumerGroupDescribe`.
#[must_use]
pub fn described_consumer_group(
    group_id: String,
    result: Result<ConsumerGroupDescription, Error>,
) -> describe::DescribedGroup {
    let described = describe::DescribedGroup::default().group_id(group_id);
    match result {
        Ok(group) => described
            .group_state(group.state.name().to_owned())
            .group_epoch(group.epoch)
            .assignment_epoch(group.target_epoch)
            .assignor_name(group.assignor.name().to_owned())
            .members(group.members.into_iter().map(described_member).collect()),
        Err(error) => described.error_code(error.code.into()).error_message(error.message),
    }
}

fn described_member(member: ConsumerDescription) -> describe::Member {
    describe::Member::default()
        .member_id(member.id)
        .instance_id(member.instance_id)
        .rack_id(member.rack_id)
        .member_epoch(member.epoch)
        .client_id(member.client_id)
        .client_host(member.client_host)
        .subscribed_topic_names(member.topic_names)
        .subscribed_topic_regex(Some(member.pattern))
        .assignment(described_assignment(member.assigned))
        .target_assignment(described_assignment(member.target))
        .member_type(if member.is_classic { CLASSIC_MEMBER } else { CONSUMER_MEMBER })
}

fn described_assignment(topics: Vec<TopicAssignment>) -> describe::Assignment {
    let topics = topics.into_iter().map(|topic| {
        describe::TopicPartitions::default()
            .topic_id(Uuid::from_bytes(topic.id))
            .topic_name(topic.name)
            .partitions(topic.partitions)
    });
    describe::Assignment::default().topic_partitions(topics.collect())
}
