//! Publishes messages through an exchange.

use std::sync::Arc;

use api::broker::SendLine;
use api::problem::Code;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use broker_core::Broker;
use broker_core::exchanges::{ExchangeBatch, RoutedBatch};
use broker_core::handlers::params::{BinaryPayload, ExtendedName, JsonPayload};
use chassis::Caller;
use chassis::extract::{HeadersAndBody, Json, Path, Query};
use chassis::problem::Problem;
use http::StatusCode;
use messaging::routing::{Destination, MAX_ROUTING_KEY_BYTES};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::super::params::{DeliveryHeaders, SendHeaders};
use super::super::settings::invalid;
use super::super::{incoming, stored_response};
use super::{DryRunQuery, EXCHANGE_MESSAGES, ExchangeParam};

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct RouteQuery {
    /// Routing key of all messages of the request. Up to 255 bytes. Default: empty.
    #[serde(default)]
    #[param(example = "orders.created")]
    routing_key: String,
    /// Fails with 404, and stores nothing, if a message matches no binding.
    #[serde(default)]
    mandatory: bool,
}

/// The result of a publish to an exchange.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Routed {
    /// The number of messages in the request.
    count: usize,
    /// The number of messages that matched no binding, and were dropped.
    unroutable: usize,
    /// The queues that have received at least one message.
    queues: Vec<String>,
    /// The topics that have received at least one message.
    topics: Vec<String>,
}

impl Routed {
    fn of(batch: &RoutedBatch, count: usize) -> Self {
        let unroutable = batch.unroutable();
        let mut routed = Self { count, unroutable, queues: Vec::new(), topics: Vec::new() };
        for destination in batch.destinations() {
            match destination {
                Destination::Topic(name) => routed.topics.push(name.to_string()),
                queue => routed.queues.push(queue.name().to_string()),
            }
        }
        routed
    }
}

/// Publish messages to an exchange
///
/// Stores one copy of each message in every queue and topic whose binding matches. The body and the
/// headers are those of a send to a queue. A headers exchange compares the attributes, as text. A
/// priority above a queue's maximum is lowered. In a topic, the key of a message is its group, or
/// else the routing key. An `x-delayed-message` exchange delays a message by the milliseconds in its
/// attribute `x-delay`.
///
/// The response is sent after all copies are durable. If only some destinations accept the messages,
/// it is a 504, and a retry with the same `Idempotency-Key` adds only the missing copies.
#[utoipa::path(post, path = EXCHANGE_MESSAGES, tag = "exchanges",
    params(ExchangeParam, RouteQuery, DryRunQuery, DeliveryHeaders, SendHeaders),
    request_body(content(
        (String = "text/plain", example = "hello"),
        (JsonPayload = "application/json"),
        (inline(BinaryPayload) = "application/octet-stream"),
        (SendLine = "application/x-ndjson",
            example = "{\"data\":{\"task\":\"resize\"},\"priority\":5}\n{\"data\":\"cleanup\"}"))),
    responses(
        (status = 201, body = Routed, description = "The copies were stored."),
        (status = 200, body = Routed,
            description = "The result of a dry run, or no message matched a binding."),
        (status = 404, description = "`not-found`: the exchange does not exist, or `mandatory` is \
            set and a message matches no binding."),
        (status = 409, description = "`conflict`: the exchange is internal."),
        (status = 422,
            description = "`idempotency-mismatch`: the key was used with different messages."),
        (status = 429, description = "`queue-full`")))]
pub(super) async fn publish(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(exchange)): Path<ExtendedName>,
    Query(RouteQuery { routing_key, mandatory }): Query<RouteQuery>,
    Query(DryRunQuery { dry_run }): Query<DryRunQuery>,
    caller: Caller,
    HeadersAndBody { headers: request, body }: HeadersAndBody,
) -> Result<Response, Problem> {
    if routing_key.len() > MAX_ROUTING_KEY_BYTES {
        return Err(invalid(format!("routing_key must be at most {MAX_ROUTING_KEY_BYTES} bytes")));
    }
    let jobs = incoming::jobs(&request, body, &broker.limits)?;
    let idempotency_key = incoming::scoped_idempotency_key(&request, &caller)?;
    let count = jobs.len();
    let batch = ExchangeBatch { exchange: exchange.clone(), routing_key, jobs };
    let batch = broker.exchanges.route(batch).await?;
    let routed = Routed::of(&batch, count);
    if mandatory && routed.unroutable > 0 {
        let detail = format!(
            "{} of {count} messages match no binding of exchange `{exchange}`; nothing was stored",
            routed.unroutable
        );
        return Err(Problem::new(Code::NotFound, detail).with("unroutable", routed.unroutable));
    }
    if dry_run {
        return Ok(Json(routed).into_response());
    }
    let creator = broker.exchanges.send(batch, idempotency_key).await?;
    let status = if routed.unroutable < count { StatusCode::CREATED } else { StatusCode::OK };
    Ok(stored_response(status, creator, routed))
}
