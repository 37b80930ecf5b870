//! The routes through which `quartet backup restore-into` stores archived messages.

use std::sync::Arc;

use archive::extract::{
    MessageImport, MessageImportResponse, QUEUE_IMPORT_ROUTE, TOPIC_IMPORT_ROUTE,
};
use axum::Router;
use axum::body::HttpBody as _;
use axum::extract::{Request, State};
use broker_core::Broker;
use broker_core::handlers::params::{BinaryPayload, ExtendedName};
use broker_core::partial_restore::import::{self, QueueBatch, TopicBatch};
use broker_core::partial_restore::state;
use chassis::budget::Charge;
use chassis::extract::{Body, Json, Path};
use chassis::problem::Problem;
use chassis::routing::post;
use messaging::ids::Name;
use messaging::partition::{MAX_PRODUCER_NUMBER, Producer};

/// Maximum length of a producer ID, an idempotency key or the prefix of deduplication IDs.
const MAX_ID_BYTES: usize = 128;
/// Maximum size of a request, instead of `limits.max_body_bytes`. It exceeds the largest log entry.
const MAX_REQUEST_BYTES: u64 = 16 << 20;

#[derive(utoipa::OpenApi)]
#[openapi(paths(into_topic, into_queue))]
pub(super) struct Api;

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new()
        .route(TOPIC_IMPORT_ROUTE, post(into_topic))
        .route(QUEUE_IMPORT_ROUTE, post(into_queue))
}

/// Import archived messages into a topic
///
/// Used by `quartet backup restore-into`. Appends one batch to one partition. The request names an
/// idempotent producer, so a retry stores nothing twice. Other requests restore the settings of Kafka and
/// the state of consumers.
#[utoipa::path(post, path = "/v1/topics/{topic}/import", tag = "cluster", operation_id = "import_topic",
    params(("topic" = String, Path, description = "Topic name.")),
    request_body(content = inline(BinaryPayload), content_type = "application/octet-stream",
        description = "The partition, the producer and the messages."),
    responses(
        (status = 200, body = Object,
            description = "The number of `duplicates`, and the `offset` after the batch."),
        (status = 404, description = "`topic-not-found` or `partition-not-found`")))]
async fn into_topic(
    State(broker): State<Arc<Broker>>,
    Path(topic): Path<Name>,
    request: Request,
) -> Result<Json<MessageImportResponse>, Problem> {
    let (request, _charge) = read(request).await?;
    if let MessageImport::TopicState(request) = request {
        state::into_topic(&broker, &topic, request).await?;
        return Ok(Json(MessageImportResponse::default()));
    }
    let MessageImport::Topic { partition, producer, sequence, data } = request else {
        return Err(malformed());
    };
    if producer.len() > MAX_ID_BYTES || sequence > MAX_PRODUCER_NUMBER {
        return Err(malformed());
    }
    if data.is_empty() {
        return Ok(Json(import::first_offset(&broker, &topic, partition).await?));
    }
    let batch = TopicBatch::decode(&data).ok_or_else(malformed)?;
    let producer = Producer { id: producer, epoch: 0, seq: sequence };
    Ok(Json(import::into_topic(&broker, &topic, partition, producer, batch).await?))
}

/// Import archived messages into a queue
///
/// Used by `quartet backup restore-into`. Stores one batch atomically. The request has an idempotency
/// key, so a retry stores nothing twice. Other requests restore the tags and attributes of SQS.
#[utoipa::path(post, path = "/v1/queues/{queue}/import", tag = "cluster", operation_id = "import_queue",
    params(("queue" = String, Path, description = "Queue name.")),
    request_body(content = inline(BinaryPayload), content_type = "application/octet-stream",
        description = "The messages, and the IDs that deduplicate them."),
    responses(
        (status = 200, body = Object, description = "The number of `duplicates`."),
        (status = 404, description = "`queue-not-found`"),
        (status = 429, description = "`queue-full`")))]
async fn into_queue(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(queue)): Path<ExtendedName>,
    request: Request,
) -> Result<Json<MessageImportResponse>, Problem> {
    let (request, _charge) = read(request).await?;
    if let MessageImport::QueueState(request) = request {
        state::into_queue(&broker, &queue, request).await?;
        return Ok(Json(MessageImportResponse::default()));
    }
    let MessageImport::Queue { dedup_prefix, idempotency_key, data } = request else {
        return Err(malformed());
    };
    if dedup_prefix.len().max(idempotency_key.len()) > MAX_ID_BYTES {
        return Err(malformed());
    }
    // The broker's own keys start with a control character.
    if idempotency_key.starts_with(char::is_control) {
        return Err(malformed());
    }
    let batch = if data.is_empty() {
        QueueBatch::placeholder(&broker)
    } else {
        QueueBatch::decode(&data).ok_or_else(malformed)?
    };
    Ok(Json(import::into_queue(&broker, &queue, &dedup_prefix, idempotency_key, batch).await?))
}

/// Also returns the request's share of the memory budget, which the middleware does not charge here.
async fn read(request: Request) -> Result<(MessageImport, Charge), Problem> {
    let declared_bytes = request.body().size_hint().upper().unwrap_or(u64::MAX);
    let mut charge = Charge::current();
    charge.resize(declared_bytes.min(MAX_REQUEST_BYTES))?;
    let Body(body) = Body::at_most(request, MAX_REQUEST_BYTES).await?;
    let import = archive::read(&mut &body[..]).map_err(|_undecodable| malformed())?;
    Ok((import, charge))
}

fn malformed() -> Problem {
    super::invalid("the body is not a request of `quartet backup restore-into`")
}
