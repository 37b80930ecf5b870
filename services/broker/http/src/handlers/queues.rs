//! `/v1/queues`: queue administration, send and synchronous redrive.

use std::sync::Arc;

use api::broker::QueueResponse;
use api::broker::latest::{QueueStats, QueueView};
use api::broker::{
    MAX_PRIORITY, PriorityDepth, QUEUE, QUEUES, REDRIVE, RedriveRequest, Redriven, SendLine, Sent,
    WouldSend,
};
use axum::Router;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use broker_core::Broker;
use broker_core::directory::QueueHandle;
use broker_core::error::NotFound;
use broker_core::handlers::params::{BinaryPayload, ExtendedName, JsonPayload, RetryKeyHeader};
use broker_core::handlers::resource::{self, Change, Outcome, Resource};
use broker_core::handlers::retry_key::RetryKey;
use broker_core::idempotency::{PublishKey, Target};
use broker_core::queues::QueueStats as StoredStats;
use broker_core::queues::send::Batch;
use chassis::Caller;
use chassis::extract::{HeadersAndBody, Json, Path, Query, Replacement};
use chassis::paging::{PageQuery, Paged};
use chassis::problem::Problem;
use chassis::resource::{ETag, Representation, WriteOptions};
use chassis::routing::{MethodRouterExt as _, get, post, put as put_method};
use http::StatusCode;
use messaging::catalog::{Catalog, CatalogCommand, QueueEntry};
use messaging::ids::Name;
use messaging::queue::QueueOptions;
use serde::Serialize;
use utoipa::ToSchema;

use super::authz::may_redrive;
use super::lists::{PrefixQuery, read_missing, unless_deleted};
use super::messages::PublishQuery;
use super::params::{DeliveryHeaders, QueueParam, SendHeaders};
use super::queue_options::{DeclarationView, OptionsSpec, OwnerView};
use super::queue_request::{QueueRequest, stored_spec};
use super::{age_seconds, incoming, redrives, settings, stored_response};

/// Default number of messages that a synchronous redrive examines.
const DEFAULT_REDRIVE: u32 = 1_000;
const MAX_REDRIVE: u32 = 10_000;

/// A queue with its settings, options and statistics.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct QueueDetails {
    #[serde(flatten)]
    pub(super) response: QueueResponse,
    /// The number of streaming receives and AMQP consumers, if there are any.
    #[serde(skip_serializing_if = "Option::is_none")]
    consumers: Option<u64>,
    /// The options, unless all have their defaults.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) options: Option<OptionsSpec>,
    /// Present if an AMQP declaration created the queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    declaration: Option<DeclarationView>,
    /// Present if the queue is exclusive.
    #[serde(skip_serializing_if = "Option::is_none")]
    owner: Option<OwnerView>,
}

/// All queues.
#[derive(Debug, Serialize, ToSchema)]
struct QueueList {
    /// The queues, ordered by name.
    queues: Vec<QueueDetails>,
}

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new()
        .route(QUEUES, get(list))
        .route(QUEUE, put_method(put).or_get(show).or_delete(delete))
        .route(REDRIVE, post(redrive))
}

/// Create or replace a queue
///
/// A request without a body only creates the queue, and leaves an existing one as it is. With a body,
/// omitted fields take their defaults; use `PATCH` to change individual settings. The exceptions
/// are `replicas` and `options`, which keep their values. The body may also be an edited response to
/// `GET`.
#[utoipa::path(put, path = "/v1/queues/{queue}", tag = "queues",
    params(
        ("queue" = String, Path, description = "Queue name: 1 to 80 characters from A-Z, a-z, 0-9, \
            `.`, `_` and `-`. With `options` or `declare` in the body, any 1 to 255 bytes of UTF-8, \
            percent-encoded.", example = "jobs")),
    request_body = api::broker::QueueSpec,
    responses(
        (status = 201, body = QueueDetails, description = "The queue was created."),
        (status = 200, body = QueueDetails,
            description = "The queue existed and now has these settings."),
        (status = 409, description = "`conflict`: the settings would change the type of an SQS \
            queue, or shorten the deduplication window of an SQS FIFO queue below 5 minutes.")))]
async fn put(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(queue)): Path<ExtendedName>,
    caller: Caller,
    options: WriteOptions,
    body: Replacement,
) -> Result<Representation, Problem> {
    let request = QueueRequest::of_put(&queue, &body)?;
    let edit = |catalog: &Catalog| {
        let definition = request.clone().definition(&broker, &caller, catalog, &queue)?;
        Ok(Change::Queue(Box::new(definition)))
    };
    let write = if body.is_absent() { resource::create } else { resource::update };
    write(&broker, &options, &QueueResource(&queue), &edit).await
}

/// Get a queue
///
/// Returns the settings, depth, counters and replica placement.
#[utoipa::path(get, path = "/v1/queues/{queue}", tag = "queues", params(QueueParam),
    responses(
        (status = 200, body = QueueDetails, description = "The queue."),
        (status = 404, description = "`queue-not-found`")))]
async fn show(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(queue)): Path<ExtendedName>,
) -> Result<Representation, Problem> {
    QueueResource(&queue).read(&broker).await
}

/// List queues
#[utoipa::path(get, path = "/v1/queues", tag = "queues", params(PrefixQuery, PageQuery),
    responses(
        (status = 200, body = Paged<QueueList>, description = "The queues, ordered by name."),
        (status = 503,
            description = "`unavailable`: this broker has not caught up with the catalog yet.")))]
async fn list(
    State(broker): State<Arc<Broker>>,
    Query(filter): Query<PrefixQuery>,
    Query(query): Query<PageQuery>,
) -> Result<Json<Paged<QueueList>>, Problem> {
    let mut queues = Vec::new();
    let directory = broker.node.complete_directory()?;
    let mut page: Vec<_> = directory.user_queues().collect();
    page.retain(|queue| filter.selects(queue.name.as_str()));
    let cursor = query.page(&mut page, |queue| queue.name.to_string())?;
    let in_bulk = broker.queues.stats_in_bulk(&page).await;
    let in_bulk = in_bulk.into_iter().map(|stats| stats.map(Ok)).collect();
    let reads = read_missing(in_bulk, |position| broker.queues.queue_stats(page[position]));
    let all_stats = reads.await;
    for (queue, stats) in page.iter().zip(all_stats) {
        if let Some(stats) = unless_deleted(stats.map_err(Problem::from))? {
            let mut described = details(&broker, &queue.name, &queue.entry, &queue.options, &stats);
            described.response.pinned_bytes = None;
            queues.push(described);
        }
    }
    Ok(Json(Paged::new(QueueList { queues }, cursor)))
}

/// Delete a queue
///
/// Also deletes its messages. Its dead letters still reach their destination.
#[utoipa::path(delete, path = "/v1/queues/{queue}", tag = "queues", params(QueueParam),
    responses(
        (status = 204, description = "The queue was deleted."),
        (status = 404, description = "`queue-not-found`"),
        (status = 409, description = "`conflict`: the queue is in use as a dead-letter queue.")))]
async fn delete(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(queue)): Path<ExtendedName>,
    options: WriteOptions,
) -> Result<StatusCode, Problem> {
    let command = CatalogCommand::DeleteQueue { name: queue.clone() };
    resource::delete(&broker, &options, &QueueResource(&queue), command.into()).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Send messages
///
/// Sends the request body as one message, or a batch with `content-type: application/x-ndjson`. A
/// batch is stored atomically, and the headers are defaults for its lines. `x-attr-*` headers
/// become message attributes. The response is sent after the messages are durable.
///
/// A retry with the same `Idempotency-Key` returns the first result for 5 minutes. A queue
/// holds about 1,400,000 idempotency keys and as many deduplication ids. New ones then get
/// `429 limit-reached` until earlier ones expire.
#[utoipa::path(post, path = "/v1/queues/{queue}/messages", tag = "queues",
    params(QueueParam, PublishQuery, DeliveryHeaders, SendHeaders),
    request_body(content(
        (String = "text/plain", example = "hello"),
        (JsonPayload = "application/json"),
        (inline(BinaryPayload) = "application/octet-stream"),
        (SendLine = "application/x-ndjson",
            example = "{\"data\":{\"task\":\"resize\"},\"priority\":5}\n{\"data\":\"cleanup\"}"))),
    responses(
        (status = 201, body = Sent, description = "The messages were stored."),
        (status = 200, body = WouldSend, description = "The result of a dry run."),
        (status = 404, description = "`queue-not-found`"),
        (status = 413, description = "`too-large`: the request exceeds a size limit or the queue's \
            total capacity."),
        (status = 422,
            description = "`idempotency-mismatch`: the key was used with different messages."),
        (status = 429, description = "`queue-full`")))]
pub(super) async fn send(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(queue)): Path<ExtendedName>,
    Query(PublishQuery { dry_run }): Query<PublishQuery>,
    caller: Caller,
    HeadersAndBody { headers: request, body }: HeadersAndBody,
) -> Result<Response, Problem> {
    let jobs = incoming::jobs(&request, body, &broker.limits)?;
    if dry_run {
        return Ok(Json(broker.queues.dry_run_send(&queue, &jobs)?).into_response());
    }
    let key = incoming::scoped_idempotency_key(&request, &caller)?;
    let idempotency_key = key.map(|key| PublishKey::of_jobs(key, &jobs));
    let batch = Batch { jobs, idempotency_key };
    let (stored, creator) = broker.queues.send(&queue, batch).await?;
    let sent = Sent {
        count: stored.len() as u64,
        ids: stored.iter().map(|reply| reply.id.0.to_string()).collect(),
        deduplicated: stored.iter().filter(|reply| reply.duplicate).count() as u64,
    };
    Ok(stored_response(StatusCode::CREATED, creator, sent))
}

/// Redrive a batch of dead letters
///
/// If the queue has a dead-letter queue, moves its own dead letters back from there. Otherwise,
/// treats the queue as a dead-letter queue and returns each message to its source queue or
/// subscription.
#[utoipa::path(post, path = "/v1/queues/{queue}/redrive", tag = "queues",
    params(QueueParam, RetryKeyHeader),
    request_body = RedriveRequest,
    responses(
        (status = 200, body = Redriven, description = "The numbers of moved and skipped messages."),
        (status = 404, description = "`queue-not-found`")))]
async fn redrive(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(queue)): Path<ExtendedName>,
    caller: Caller,
    key: RetryKey,
    request: Option<Json<RedriveRequest>>,
) -> Result<Json<Redriven>, Problem> {
    let Json(request) = request.unwrap_or_default();
    let keyed = key.with_body(&request);
    let RedriveRequest { to, max } = request;
    let max = settings::count("max", max, DEFAULT_REDRIVE, MAX_REDRIVE)?;
    let to = redrives::destination(to.as_deref())?;
    may_redrive(&caller, &broker, &queue, to.as_ref()).await?;
    let keyed = broker.idempotency.for_target(Target::Queue(&queue), keyed).await?;
    let redrive = |id| broker.queues.redrive(&queue, to.as_ref(), max, id);
    let summary = broker.idempotency.once(keyed, redrive).await?;
    Ok(Json(Redriven { moved: summary.moved, left: summary.left, reason: summary.reason }))
}

pub(super) struct QueueResource<'a>(pub(super) &'a Name);

impl Resource for QueueResource<'_> {
    fn describe(&self, broker: &Broker, catalog: &Catalog) -> Result<Representation, Problem> {
        let name = self.0;
        let entry = catalog.queues().get(name).ok_or_else(|| NotFound::Queue(name.clone()))?;
        let options = catalog.queue_options().get(name).cloned().unwrap_or_default();
        Ok(represent(details(broker, name, entry, &options, &StoredStats::default())))
    }

    fn read<'a>(&'a self, broker: &'a Broker) -> Outcome<'a> {
        Box::pin(async move { view(broker, self.0).await.map(represent) })
    }
}

fn represent(details: QueueDetails) -> Representation {
    let tag = ETag::of(&(&details.response.queue.config, &details.options, &details.declaration));
    Representation::new(details, tag)
}

pub(super) async fn view(broker: &Broker, queue: &Name) -> Result<QueueDetails, Problem> {
    let queue = broker.node.directory().queue(queue)?;
    let mut details = describe(broker, &queue).await?;
    details.response.queue.placement = broker.cluster.placements(&[queue.id()]).await?.pop();
    Ok(details)
}

async fn describe(broker: &Broker, queue: &Arc<QueueHandle>) -> Result<QueueDetails, Problem> {
    let stats = broker.queues.queue_stats(queue).await?;
    Ok(details(broker, &queue.name, &queue.entry, &queue.options, &stats))
}

fn details(
    broker: &Broker,
    name: &Name,
    entry: &QueueEntry,
    options: &QueueOptions,
    stats: &StoredStats,
) -> QueueDetails {
    let by_priority =
        (0..=MAX_PRIORITY).zip(&stats.depths).rev().map(|(priority, depth)| PriorityDepth {
            priority,
            ready: depth.ready,
            in_flight: depth.in_flight,
            delayed: depth.delayed,
        });
    let is_occupied = |depth: &PriorityDepth| depth.ready + depth.in_flight + depth.delayed > 0;
    let by_priority: Vec<_> = by_priority.filter(is_occupied).collect();
    let sum = |of: fn(&PriorityDepth) -> u64| by_priority.iter().map(of).sum();
    let view = QueueView {
        name: name.to_string(),
        config: stored_spec(entry),
        created_at: broker.node.timestamp(entry.created_ms),
        stats: QueueStats {
            messages: stats.messages,
            bytes: stats.bytes,
            ready: sum(|depth| depth.ready),
            in_flight: sum(|depth| depth.in_flight),
            delayed: sum(|depth| depth.delayed),
            given_up: stats.depths.iter().map(|depth| depth.doomed).sum(),
            oldest_age_seconds: age_seconds(broker, stats.oldest_ms),
            sent: stats.counters.sent,
            acked: stats.counters.acked,
            redelivered: stats.counters.redelivered,
            dead_lettered: stats.counters.dead_lettered,
            expired: stats.counters.expired,
            discarded: stats.counters.discarded,
            refused: stats.counters.refused,
            dropped: stats.counters.dropped,
            purged: stats.counters.purged,
            redriven: stats.counters.redriven,
            by_priority,
        },
        placement: None,
    };
    QueueDetails {
        response: QueueResponse::new(view, stats.pinned_bytes.filter(|bytes| *bytes > 0)),
        consumers: stats.consumers.filter(|count| *count > 0),
        options: OptionsSpec::of(options),
        declaration: options.declaration.as_ref().map(DeclarationView::from),
        owner: options.owner.map(|owner| OwnerView {
            broker: broker.sessions.broker_name(owner),
            session: owner.to_string(),
        }),
    }
}

#[derive(utoipa::OpenApi)]
#[openapi(
    paths(put, show, list, delete, send, redrive),
    components(schemas(QueueList, QueueRequest))
)]
pub(super) struct Api;
