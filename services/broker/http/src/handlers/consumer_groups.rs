//! `/v1/consumer-groups`: the members, offsets and lag of Kafka's consumer groups.

use std::sync::Arc;

use api::auth::Role;
use api::broker::{
    CONSUMER_GROUP, CONSUMER_GROUP_RESET, CONSUMER_GROUPS, ConsumerGroup, ConsumerGroupList,
    GroupMember, GroupOffset, GroupReset,
};
use api::problem::Code;
use axum::Router;
use axum::extract::State;
use broker_core::Broker;
use broker_core::directory::TopicHandle;
use broker_core::error::MessageError;
use broker_core::handlers::params::RetryKeyHeader;
use broker_core::handlers::retry_key::RetryKey;
use broker_core::idempotency::Target;
use broker_core::topics::batches::FindOffset;
use broker_core::topics::read::ReadPosition;
use chassis::Caller;
use chassis::extract::{Json, Path, Query};
use chassis::paging::{PageQuery, Paged};
use chassis::problem::Problem;
use chassis::routing::{MethodRouterExt as _, get, post};
use futures_util::FutureExt as _;
use http::StatusCode;
use kafka::ErrorCode;
use kafka::group::{self, Committed, GroupRequest, MemberDescription, MemberRef};
use messaging::config::Start;
use messaging::ids::Name;

use super::lists::{PrefixQuery, read_all};
use super::position;
use super::settings::invalid;

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new()
        .route(CONSUMER_GROUPS, get(list))
        .route(CONSUMER_GROUP, get(show).or_delete(delete))
        .route(CONSUMER_GROUP_RESET, post(reset))
}

/// List consumer groups
#[utoipa::path(get, path = "/v1/consumer-groups", tag = "consumer-groups", params(PrefixQuery, PageQuery),
    responses((status = 200, body = Paged<ConsumerGroupList>, description = "The groups, ordered by name.")))]
async fn list(
    State(broker): State<Arc<Broker>>,
    Query(filter): Query<PrefixQuery>,
    Query(query): Query<PageQuery>,
    caller: Caller,
) -> Result<Json<Paged<ConsumerGroupList>>, Problem> {
    let mut names = Vec::new();
    let mut list = ConsumerGroupList::default();
    let partitions = broker.consumer_groups.partitions().await?;
    let reads =
        partitions.iter().map(|partition| broker.consumer_groups.list(partition).boxed()).collect();
    for listed in read_all(reads).await {
        for (name, _protocol_type) in listed? {
            names.push(name);
        }
    }
    names.retain(|name| filter.selects(name));
    let cursor = query.page(&mut names, String::clone)?;
    let reads = names.iter().map(|name| view(&broker, &caller, name).boxed()).collect();
    for group in read_all(reads).await {
        // The group may have been deleted since it was listed.
        if let Some(group) = group? {
            list.groups.push(group);
        }
    }
    Ok(Json(Paged::new(list, cursor)))
}

/// Get a consumer group
///
/// Returns the members with their partitions, and the committed offsets with their lag.
#[utoipa::path(get, path = "/v1/consumer-groups/{group}", tag = "consumer-groups",
    params(("group" = String, Path, description = "The `group.id`.", example = "billing")),
    responses(
        (status = 200, body = ConsumerGroup, description = "The group."),
        (status = 404, description = "`not-found`")))]
async fn show(
    State(broker): State<Arc<Broker>>,
    Path(group): Path<String>,
    caller: Caller,
) -> Result<Json<ConsumerGroup>, Problem> {
    view(&broker, &caller, &group)
        .await?
        .map(Json)
        .ok_or_else(|| problem(ErrorCode::GroupIdNotFound))
}

/// Delete a consumer group
///
/// Also deletes its offsets.
#[utoipa::path(delete, path = "/v1/consumer-groups/{group}", tag = "consumer-groups",
    params(("group" = String, Path, description = "The `group.id`.", example = "billing")),
    responses(
        (status = 204, description = "The group was deleted."),
        (status = 404, description = "`not-found`"),
        (status = 409, description = "`conflict`: the group has members, or offsets in an open transaction.")))]
async fn delete(
    State(broker): State<Arc<Broker>>,
    Path(group): Path<String>,
) -> Result<StatusCode, Problem> {
    let groups = &broker.consumer_groups;
    let partition =
        groups.find(&group).await?.ok_or_else(|| problem(ErrorCode::GroupIdNotFound))?;
    groups.call(&partition, &group, GroupRequest::Delete).await?.map_err(problem)?;
    Ok(StatusCode::NO_CONTENT)
}

/// Reset the offsets of a consumer group
///
/// Commits a position in one topic, and creates the group if it does not exist. An offset before the
/// oldest message selects that message.
#[utoipa::path(post, path = "/v1/consumer-groups/{group}/reset", tag = "consumer-groups",
    params(("group" = String, Path, description = "The `group.id`.", example = "billing"),
        RetryKeyHeader),
    request_body = GroupReset,
    responses(
        (status = 200, body = ConsumerGroup, description = "The group with its new offsets."),
        (status = 404, description = "`topic-not-found` or `partition-not-found`"),
        (status = 409, description = "`conflict`: the group has members, or a broker runs an older release."),
        (status = 416, description = "`range-not-satisfiable`: an offset is beyond the end of its partition.")))]
async fn reset(
    State(broker): State<Arc<Broker>>,
    Path(group): Path<String>,
    caller: Caller,
    key: RetryKey,
    Json(request): Json<GroupReset>,
) -> Result<Json<ConsumerGroup>, Problem> {
    caller.may(Role::Consume, &request.topic)?;
    let topic: Name = request.topic.parse().map_err(invalid)?;
    let keyed =
        broker.idempotency.for_target(Target::Topic(&topic), key.with_body(&request)).await?;
    let reset = |_| reset_offsets(&broker, &caller, &group, &request);
    broker.idempotency.once(keyed, reset).await.map(Json)
}

async fn reset_offsets(
    broker: &Broker,
    caller: &Caller,
    group: &str,
    request: &GroupReset,
) -> Result<ConsumerGroup, Problem> {
    let topic = broker.node.directory().topic(&request.topic.parse::<Name>().map_err(invalid)?)?;
    let positions: Vec<_> = match position::in_topic(&request.to, &topic)? {
        ReadPosition::Start(start) => {
            (0..topic.partition_count()).map(|partition| (partition, start)).collect()
        }
        ReadPosition::Offsets(offsets) => offsets
            .into_iter()
            .map(|(partition, offset)| (partition, Start::Offset(offset)))
            .collect(),
    };
    let mut offsets = Vec::new();
    for (number, start) in positions {
        let mut committed = Committed::default();
        committed.offset = resolve(broker, &topic, number, start).await?;
        committed.topic_created_ms = topic.entry.created_ms;
        offsets.push(((request.topic.clone(), number.cast_signed()), committed));
    }
    let partition = broker.consumer_groups.find_or_create(group).await?;
    let commit = GroupRequest::Commit(MemberRef::default(), offsets);
    broker.consumer_groups.call(&partition, group, commit).await?.map_err(problem)?;
    view(broker, caller, group).await?.ok_or_else(|| problem(ErrorCode::GroupIdNotFound))
}

/// Returns an offset that a consumer can fetch.
async fn resolve(
    broker: &Broker,
    topic: &TopicHandle,
    partition: u32,
    start: Start,
) -> Result<i64, MessageError> {
    let offset = broker.topics.resolve_start(topic, partition, start).await?;
    let handle = topic.partition(partition)?;
    let earliest = broker.topics.find_offset(handle, FindOffset::Start).await?;
    Ok(offset.cast_signed().max(earliest.offset))
}

fn problem(code: ErrorCode) -> Problem {
    match code {
        ErrorCode::GroupIdNotFound => {
            Problem::new(Code::NotFound, "the consumer group does not exist")
        }
        ErrorCode::InvalidGroupId => {
            invalid(format!("a group ID has 1 to {} bytes", group::MAX_NAME_BYTES))
        }
        ErrorCode::InvalidCommitOffsetSize => Problem::new(
            Code::Conflict,
            "too many offsets are stored; delete unused consumer groups",
        ),
        ErrorCode::CoordinatorNotAvailable => Problem::new(
            Code::Unavailable,
            "the coordinator of the consumer group is still starting; retry shortly",
        ),
        ErrorCode::NonEmptyGroup => Problem::new(
            Code::Conflict,
            "the consumer group has members, or offsets in an open transaction; stop its clients and retry",
        ),
        _ => Problem::new(Code::Conflict, "the consumer group has members; stop them and retry"),
    }
}

/// Returns `None` if the group does not exist. It omits the topics outside the caller's prefixes.
async fn view(
    broker: &Broker,
    caller: &Caller,
    name: &str,
) -> Result<Option<ConsumerGroup>, Problem> {
    let groups = &broker.consumer_groups;
    let Some(partition) = groups.find(name).await? else { return Ok(None) };
    let (group_type, described) = groups.describe(&partition, name).await?.map_err(problem)?;
    if described.state == group::State::Dead {
        return Ok(None);
    }
    let mut offsets = groups.offsets(&partition, name).await?.map_err(problem)?;
    offsets.retain(|((topic, _), _)| caller.knows(topic));
    let mut view = ConsumerGroup::default();
    view.name = name.into();
    view.state = described.state.name().into();
    view.protocol = Some(group_type.name().into());
    view.strategy = described.protocol;
    view.members =
        described.members.into_iter().map(|member| member_view(caller, member)).collect();
    for (lag, ((topic, number), committed)) in groups.lag(&offsets).await.into_iter().zip(offsets) {
        let mut offset = GroupOffset::default();
        offset.topic = topic;
        offset.partition = number.cast_unsigned();
        offset.committed = committed.offset;
        offset.next = lag.map(|lag| lag.end);
        offset.lag = lag.map(|lag| lag.messages);
        view.lag += offset.lag.unwrap_or(0);
        view.offsets.push(offset);
    }
    Ok(Some(view))
}

fn member_view(caller: &Caller, member: MemberDescription) -> GroupMember {
    let mut view = GroupMember::default();
    let partitions = member.partitions().into_iter().filter(|(topic, _)| caller.knows(topic));
    view.partitions = partitions.map(|(topic, number)| format!("{topic}:{number}")).collect();
    view.host = member.client_host.trim_start_matches('/').to_owned();
    view.id = member.id;
    view.instance_id = member.instance_id;
    view.client_id = member.client_id;
    view
}

#[derive(utoipa::OpenApi)]
#[openapi(paths(list, show, delete, reset), components(schemas(ConsumerGroupList)))]
pub(super) struct Api;
