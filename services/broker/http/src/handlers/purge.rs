//! The routes that purge a queue or a topic.

use std::sync::Arc;

use api::broker::{PURGE, Purged, TOPIC_PURGE, TopicPurgeRequest, TopicPurgeResponse};
use axum::Router;
use axum::extract::State;
use broker_core::Broker;
use broker_core::error::AdminError;
use broker_core::handlers::params::{ExtendedName, RetryKeyHeader};
use broker_core::handlers::retry_key::RetryKey;
use broker_core::idempotency::Target;
use broker_core::topics::read::ReadPosition;
use chassis::extract::{Json, Path, Query};
use chassis::problem::Problem;
use chassis::routing::post;
use messaging::config::Start;
use messaging::ids::Name;
use serde::Deserialize;

use super::params::{QueueParam, TopicParam};
use super::position;
use super::settings::invalid;

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new().route(PURGE, post(purge_queue)).route(TOPIC_PURGE, post(purge_topic))
}

/// Rejects all parameters and fields: a client that sends one does not expect a full purge.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct NoOptions {}

/// Purge a queue
///
/// Removes every message, including those in flight.
#[utoipa::path(post, path = "/v1/queues/{queue}/purge", tag = "queues", operation_id = "purge",
    params(QueueParam, RetryKeyHeader),
    responses(
        (status = 200, body = Purged, description = "The number of removed messages."),
        (status = 404, description = "`queue-not-found`")))]
async fn purge_queue(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(queue)): Path<ExtendedName>,
    Query(NoOptions {}): Query<NoOptions>,
    key: RetryKey,
    _: Option<Json<NoOptions>>,
) -> Result<Json<Purged>, Problem> {
    let keyed = broker.idempotency.for_target(Target::Queue(&queue), key.with_body(&())).await?;
    let purge = |id| broker.queues.purge(&queue, id);
    let removed = broker.idempotency.once(keyed, purge).await?;
    Ok(Json(Purged { removed }))
}

/// Purge a topic
///
/// Removes the messages before a position. Later messages keep their offsets. Subscriptions continue
/// after the removed messages, and count those that they had not settled as `skipped`.
#[utoipa::path(post, path = "/v1/topics/{topic}/purge", tag = "topics", operation_id = "purge",
    params(TopicParam, RetryKeyHeader),
    request_body = TopicPurgeRequest,
    responses(
        (status = 200, body = TopicPurgeResponse, description = "The number of removed messages."),
        (status = 404, description = "`topic-not-found` or `partition-not-found`"),
        (status = 409, description = "`conflict`: a broker runs an older release."),
        (status = 416, description = "`range-not-satisfiable`: an offset is beyond the end of its \
            partition.")))]
async fn purge_topic(
    State(broker): State<Arc<Broker>>,
    Path(topic): Path<Name>,
    key: RetryKey,
    Json(request): Json<TopicPurgeRequest>,
) -> Result<Json<TopicPurgeResponse>, Problem> {
    let topic = broker.node.directory().topic(&topic)?;
    let count = topic.partition_count();
    let positions: Vec<_> = match (position::in_topic(&request.before, &topic)?, request.partition)
    {
        (ReadPosition::Start(start), Some(partition)) => vec![(partition, start)],
        (ReadPosition::Start(Start::Offset(_)), None) if count > 1 => {
            return Err(invalid(format!(
                "topic `{}` has {count} partitions, each with its own offsets; set `partition`, or \
                 give `before` as partition:offset,…",
                topic.name
            )));
        }
        (ReadPosition::Start(start), None) => (0..count).map(|number| (number, start)).collect(),
        (ReadPosition::Offsets(offsets), None) => {
            offsets.into_iter().map(|(number, offset)| (number, Start::Offset(offset))).collect()
        }
        (ReadPosition::Offsets(_), Some(_)) => {
            return Err(invalid("`before` already lists the partitions; omit `partition`"));
        }
    };
    let Broker { topics, idempotency, .. } = &*broker;
    let keyed = idempotency.for_target(Target::Topic(&topic.name), key.with_body(&request)).await?;
    let purge = |id| async move {
        let ends = topics.purge_ends(&topic, &positions).await?;
        let ends = idempotency.first_choice(id, ends).await.map_err(AdminError::Group)?;
        topics.purge(&topic, &ends, id).await
    };
    let mut response = TopicPurgeResponse::default();
    response.removed = idempotency.once(keyed, purge).await?;
    Ok(Json(response))
}

#[derive(utoipa::OpenApi)]
#[openapi(paths(purge_queue, purge_topic))]
pub(super) struct Api;
