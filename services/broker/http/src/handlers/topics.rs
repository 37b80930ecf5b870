//! `/v1/topics`: topic administration.

use std::sync::Arc;

use api::broker::latest::TopicView;
use api::broker::{
    PartitionView, TOPIC, TOPICS, TopicListResponse, TopicPutRequest, TopicResponse,
};
use axum::Router;
use axum::extract::State;
use broker_core::Broker;
use broker_core::directory::TopicHandle;
use broker_core::error::{MessageError, NotFound};
use broker_core::handlers::resource::{self, Change, Outcome, Resource};
use broker_core::topics::stats::PartitionStats;
use chassis::extract::{Json, Path, Query, Replacement};
use chassis::paging::{PageQuery, Paged};
use chassis::problem::Problem;
use chassis::resource::{ETag, Representation, WriteOptions};
use chassis::routing::{MethodRouterExt as _, get, put as put_method};
use http::StatusCode;
use messaging::catalog::{Catalog, CatalogCommand, KeyHash, Topic, TopicSettings};
use messaging::ids::Name;
use serde_json::Value;

use super::lists::{PrefixQuery, read_missing, unless_deleted};
use super::params::TopicParam;
use super::topic_request::{TopicRequest, key_hash_field, settings_field};
use super::{age_seconds, settings};

/// The fields that `GET` adds to the settings.
const READ_ONLY: &[&str] = &[
    "created_at",
    "subscriptions",
    "messages",
    "bytes",
    "partition_stats",
    "oldest_age_seconds",
    "placement",
    "pinned_bytes",
    "dirty_bytes",
];

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new()
        .route(TOPICS, get(list))
        .route(TOPIC, put_method(put).or_get(show).or_delete(delete))
}

/// Create or replace a topic
///
/// A request without a body only creates the topic, and leaves an existing one as it is. With a body,
/// omitted fields take their defaults; use `PATCH` to change individual settings. The exceptions are
/// `partitions`, `replicas`, `compact_by_key`, `key_hash` and `settings`, which keep their values. So does
/// `retention` if `broker.default_retention` is set. The body may also be an edited response to `GET`.
#[utoipa::path(put, path = "/v1/topics/{topic}", tag = "topics",
    params(
        ("topic" = String, Path, description = "Topic name: 1 to 249 characters from A-Z, a-z, 0-9, \
            `.`, `_` and `-`.", example = "orders")),
    request_body = TopicPutRequest,
    responses(
        (status = 201, body = TopicResponse, description = "The topic was created."),
        (status = 200, body = TopicResponse,
            description = "The topic existed and now has these settings."),
        (status = 409, description = "`conflict`: partitions cannot be removed, `compact_by_key` and \
            the key hash cannot be changed, or a broker runs an older release.")))]
async fn put(
    State(broker): State<Arc<Broker>>,
    Path(topic): Path<Name>,
    options: WriteOptions,
    body: Replacement,
) -> Result<Representation, Problem> {
    let identity = [("name", topic.as_str())];
    let spec: TopicPutRequest = body.settings(&identity, READ_ONLY)?;
    let document: Value = body.settings(&identity, READ_ONLY)?;
    let request = TopicRequest::of_put(&broker, &topic, spec, &document);
    let edit = |catalog: &Catalog| request.definition(catalog).map(Change::Topic);
    let write = if body.is_absent() { resource::create } else { resource::update };
    write(&broker, &options, &TopicResource(&topic), &edit).await
}

/// Get a topic
///
/// Returns the settings, partition statistics, subscription names and replica placement.
/// `partition_stats`, `messages` and `bytes` omit partitions that are down. If all are down, the
/// request fails.
#[utoipa::path(get, path = "/v1/topics/{topic}", tag = "topics", params(TopicParam),
    responses(
        (status = 200, body = TopicResponse, description = "The topic."),
        (status = 404, description = "`topic-not-found`")))]
async fn show(
    State(broker): State<Arc<Broker>>,
    Path(topic): Path<Name>,
) -> Result<Representation, Problem> {
    TopicResource(&topic).read(&broker).await
}

/// List topics
///
/// `partition_stats`, `messages` and `bytes` omit partitions that are down.
#[utoipa::path(get, path = "/v1/topics", tag = "topics", params(PrefixQuery, PageQuery),
    responses(
        (status = 200, body = Paged<TopicListResponse>, description = "The topics, ordered by name."),
        (status = 503,
            description = "`unavailable`: this broker has not caught up with the catalog yet.")))]
async fn list(
    State(broker): State<Arc<Broker>>,
    Query(filter): Query<PrefixQuery>,
    Query(query): Query<PageQuery>,
) -> Result<Json<Paged<TopicListResponse>>, Problem> {
    let mut list = TopicListResponse::default();
    let directory = broker.node.complete_directory()?;
    let mut page: Vec<_> = directory.user_topics().collect();
    page.retain(|topic| filter.selects(topic.name.as_str()));
    let cursor = query.page(&mut page, |topic| topic.name.to_string())?;
    // The grace periods of all failed partitions start together, and not one after the other.
    for topic in &page {
        broker.topics.detect_outages(topic);
    }
    let mut in_bulk = Vec::with_capacity(page.len());
    for stats in broker.topics.stats_in_bulk(&page).await {
        in_bulk.push(stats.map(|partitions| partitions.into_iter().map(Ok).collect::<Vec<_>>()));
    }
    let reads = read_missing(in_bulk, |position| broker.topics.topic_stats(page[position]));
    let all_stats = reads.await;
    for (topic, stats) in page.into_iter().zip(all_stats) {
        if let Some(topic) = unless_deleted(describe(&broker, topic, stats))? {
            list.topics.push(topic);
        }
    }
    Ok(Json(Paged::new(list, cursor)))
}

/// Delete a topic
///
/// Also deletes its messages and subscriptions.
#[utoipa::path(delete, path = "/v1/topics/{topic}", tag = "topics", params(TopicParam),
    responses(
        (status = 204, description = "The topic was deleted."),
        (status = 404, description = "`topic-not-found`")))]
async fn delete(
    State(broker): State<Arc<Broker>>,
    Path(topic): Path<Name>,
    options: WriteOptions,
) -> Result<StatusCode, Problem> {
    let command = CatalogCommand::DeleteTopic { name: topic.clone() };
    resource::delete(&broker, &options, &TopicResource(&topic), command.into()).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) struct TopicResource<'a>(pub(super) &'a Name);

impl Resource for TopicResource<'_> {
    fn describe(&self, broker: &Broker, catalog: &Catalog) -> Result<Representation, Problem> {
        let name = self.0;
        let topic = catalog.topics().get(name).ok_or_else(|| NotFound::Topic(name.clone()))?;
        let settings = catalog.topic_settings(name);
        Ok(represent(without_stats(broker, name, topic, catalog.key_hash(name), &settings)))
    }

    fn read<'a>(&'a self, broker: &'a Broker) -> Outcome<'a> {
        Box::pin(async move { view(broker, self.0).await.map(represent) })
    }
}

fn represent(response: TopicResponse) -> Representation {
    let TopicView { partitions, replicas, retention, compact_by_key, key_hash, .. } =
        &response.topic;
    // Brokers of 0.4.0 omit `fnv`, and all brokers must give a topic the same tag.
    let key_hash = key_hash.filter(|hash| *hash != api::broker::KeyHash::Fnv);
    let tag =
        ETag::of(&(partitions, replicas, retention, compact_by_key, key_hash, &response.settings));
    Representation::new(response, tag)
}

pub(super) async fn view(broker: &Broker, topic: &Name) -> Result<TopicResponse, Problem> {
    let topic = broker.node.directory().topic(topic)?;
    let mut stats = broker.topics.topic_stats(&topic).await;
    if stats.iter().all(Result::is_err)
        && let Some(Err(error)) = stats.pop()
    {
        return Err(error.into());
    }
    let pinned_bytes: Option<u64> =
        stats.iter().flatten().map(|partition| partition.pinned_bytes).sum();
    let dirty_bytes: u64 = stats.iter().flatten().map(|partition| partition.dirty_bytes).sum();
    let mut response = describe(broker, &topic, stats)?;
    let groups: Vec<_> = topic.partitions.iter().map(|partition| partition.id()).collect();
    response.topic.placement = broker.cluster.placements(&groups).await?;
    response.topic.oldest_age_seconds = age_seconds(broker, broker.topics.oldest_ms(&topic).await);
    response.pinned_bytes = pinned_bytes.filter(|bytes| *bytes > 0);
    response.dirty_bytes = (dirty_bytes > 0).then_some(dirty_bytes);
    Ok(response)
}

fn describe(
    broker: &Broker,
    topic: &TopicHandle,
    stats: Vec<Result<PartitionStats, MessageError>>,
) -> Result<TopicResponse, Problem> {
    let mut partition_stats = Vec::new();
    for (partition, stats) in (0..).zip(stats) {
        if !stats.as_ref().is_err_and(MessageError::is_outage) {
            let PartitionStats { earliest, next, messages, bytes, .. } = stats?;
            partition_stats.push(PartitionView { partition, earliest, next, messages, bytes });
        }
    }
    let mut response =
        without_stats(broker, &topic.name, &topic.entry, topic.key_hash, &topic.settings);
    response.topic.messages = partition_stats.iter().map(|stats| stats.messages).sum();
    response.topic.bytes = partition_stats.iter().map(|stats| stats.bytes).sum();
    response.topic.partition_stats = partition_stats;
    Ok(response)
}

fn without_stats(
    broker: &Broker,
    name: &Name,
    topic: &Topic,
    key_hash: KeyHash,
    topic_settings: &TopicSettings,
) -> TopicResponse {
    let view = TopicView {
        name: name.to_string(),
        partitions: topic.partition_count(),
        replicas: topic.replicas.into(),
        retention: settings::retention_spec(topic.retention),
        compact_by_key: topic.compacted,
        key_hash: Some(key_hash_field(key_hash)),
        created_at: broker.node.timestamp(topic.created_ms),
        subscriptions: topic.subscriptions.keys().map(Name::to_string).collect(),
        messages: 0,
        bytes: 0,
        partition_stats: Vec::new(),
        oldest_age_seconds: None,
        placement: Vec::new(),
    };
    let mut response = TopicResponse::new(view, None);
    response.settings = settings_field(topic_settings);
    response
}

#[derive(utoipa::OpenApi)]
#[openapi(paths(put, show, list, delete), components(schemas(TopicListResponse)))]
pub(super) struct Api;
