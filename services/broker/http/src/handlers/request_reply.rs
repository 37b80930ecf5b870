//! The request-reply routes of a queue.

use std::sync::Arc;

use api::broker::{
    AckOutcome, DEFAULT_REPLY_SECONDS, REPLIES, REPLY_SECONDS, REQUESTS, Replied, ReplyRequest,
    ReplyResponse, Requested,
};
use axum::Router;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use broker_core::Broker;
use broker_core::delivery::long_poll::WaitLimit;
use broker_core::encoding::name;
use broker_core::handlers::params::{BinaryPayload, ExtendedName, JsonPayload, RetryHeader};
use broker_core::request_reply::{ReplyRetention, RequestState, correlation};
use chassis::Caller;
use chassis::deadline::Deadline;
use chassis::extract::{HeadersAndBody, Json, Path, Query};
use chassis::problem::Problem;
use chassis::routing::{MethodRouterExt as _, post};
use http::StatusCode;
use http::header::LOCATION;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use telemetry::trace::TraceContext;

use super::params::{DeliveryHeaders, QueueParam};
use super::{incoming, outgoing, settings};

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new().route(REQUESTS, post(request).or_get(find)).route(REPLIES, post(reply))
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RequestQuery {
    wait_seconds: Option<f64>,
}

/// Send a request and wait for the reply
///
/// Sends the body as a message with the attributes `reply-to` and `correlation-id`, then waits for
/// a consumer to reply.
///
/// A retry with the same `Idempotency-Key` and correlation id does not send the request again and
/// returns the same reply. Keys and correlation ids are scoped to the caller and the queue.
#[utoipa::path(post, path = "/v1/queues/{queue}/requests", tag = "queues",
    params(QueueParam, DeliveryHeaders,
        ("wait_seconds" = Option<f64>, Query,
            description = "Maximum time to wait for the reply, in seconds, 0 to 60. Default: 30."),
        ("x-correlation-id" = Option<String>, Header, description = "Id with which the reply can \
            be fetched. Default: the `Idempotency-Key`, or else a random id."),
        ("x-ttl-ms" = Option<u64>, Header, description = "Time for which the request waits for a \
            consumer, in milliseconds. Default: `wait_seconds`, or 1 hour if that is 0."),
        ("idempotency-key" = Option<String>, Header,
            description = "Deduplicates retries of this request for 5 minutes. Up to 256 bytes.")),
    request_body(content(
        (String = "text/plain", example = "hello"),
        (JsonPayload = "application/json"),
        (inline(BinaryPayload) = "application/octet-stream"))),
    responses(
        (status = 200, body = Requested, description = "The reply."),
        (status = 202, body = Requested, description = "No reply has arrived yet. `Location` has \
            the reply for 1 hour, or an `error` once the request has ended without one."),
        (status = 404, description = "`queue-not-found`")))]
async fn request(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(queue)): Path<ExtendedName>,
    caller: Caller,
    Query(query): Query<RequestQuery>,
    deadline: Option<Deadline>,
    HeadersAndBody { headers: request, body }: HeadersAndBody,
) -> Result<Response, Problem> {
    let wait = settings::wait(Some(query.wait_seconds.unwrap_or(DEFAULT_REPLY_SECONDS)))?;
    let mut job = incoming::job(&request, body, &broker.limits)?;
    let idempotency_key = incoming::idempotency_key(&request)?;
    // A caller that knows the id can retry or fetch the reply later.
    let retention = if idempotency_key.is_some() || job.correlation_id.is_some() {
        ReplyRetention::Keep
    } else {
        ReplyRetention::Delete
    };
    let id = job.correlation_id.clone().or_else(|| idempotency_key.clone());
    let id = id.unwrap_or_else(|| TraceContext::random().trace_id.to_string());
    job.correlation_id = Some(correlation(&queue, &caller, &id));
    let idempotency_key = idempotency_key.map(|key| correlation(&queue, &caller, &key));
    let default_ttl = if wait.is_zero() { REPLY_SECONDS * 1_000 } else { wait.as_millis() as u64 };
    job.ttl_ms = Some(job.ttl_ms.unwrap_or(default_ttl));

    let wait_limit = WaitLimit { wait, deadline };
    let found =
        broker.request_reply.request(&queue, job, idempotency_key, wait_limit, retention).await;
    let reply = found?.map(|message| outgoing::peeked(message, broker.node.skew()));
    let requested = Requested { correlation_id: id.clone(), reply };
    if requested.reply.is_some() {
        return Ok(Json(requested).into_response());
    }
    let requests = REQUESTS.replace("{queue}", &name::escape(&queue));
    let location = format!("{requests}?correlation_id={}", percent_encode(&id));
    Ok((StatusCode::ACCEPTED, [(LOCATION, location)], Json(requested)).into_response())
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ReplyQuery {
    correlation_id: String,
    wait_seconds: Option<f64>,
}

/// Fetch the reply to a request
///
/// Returns the reply to an earlier request of the same caller. Replies are kept for 1 hour. If the
/// request has left its queue and no reply is stored, the response has an `error`.
#[utoipa::path(get, path = "/v1/queues/{queue}/requests", tag = "queues",
    params(QueueParam,
        ("correlation_id" = String, Query, description = "Correlation id of the request."),
        ("wait_seconds" = Option<f64>, Query,
            description = "Maximum time to wait for the reply, in seconds, 0 to 60. Default: 0.")),
    responses(
        (status = 200, body = ReplyResponse,
            description = "The reply, an `error`, or neither while the request is pending."),
        (status = 404, description = "`queue-not-found`")))]
async fn find(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(queue)): Path<ExtendedName>,
    caller: Caller,
    Query(query): Query<ReplyQuery>,
    deadline: Option<Deadline>,
) -> Result<Json<ReplyResponse>, Problem> {
    let wait_limit = WaitLimit { wait: settings::wait(query.wait_seconds)?, deadline };
    let id = correlation(&queue, &caller, &query.correlation_id);
    let mut response = ReplyResponse::default();
    match broker.request_reply.fetch_reply(&queue, &id, wait_limit).await? {
        RequestState::Pending => {}
        RequestState::Replied(reply) => {
            response.messages.push(outgoing::peeked(*reply, broker.node.skew()));
        }
        RequestState::Unanswered => {
            response.error = Some(format!(
                "the request has no reply and is not in queue `{queue}`: it has expired, failed or \
                 been removed; to retry it, use a new correlation id and Idempotency-Key"
            ));
        }
    }
    Ok(Json(response))
}

/// Reply to a request
///
/// Stores the reply and acknowledges the delivered request.
#[utoipa::path(post, path = "/v1/queues/{queue}/replies", tag = "queues",
    params(QueueParam, RetryHeader),
    request_body = ReplyRequest,
    responses(
        (status = 200, body = Replied,
            description = "The result. With `late` or `unknown`, nothing was stored."),
        (status = 404, description = "`queue-not-found`")))]
async fn reply(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(queue)): Path<ExtendedName>,
    caller: Caller,
    Json(request): Json<ReplyRequest>,
) -> Result<Json<Replied>, Problem> {
    let id = request.ack_id.parse().ok();
    let message = incoming::reply(request, &broker.limits)?;
    broker.node.directory().queue(&queue)?;
    let Some(id) = id else {
        return Ok(Json(Replied { result: AckOutcome::Unknown, correlation_id: None }));
    };
    let Some((outcome, address)) = broker.request_reply.reply(&queue, id, message, &caller).await?
    else {
        let detail = "the message is not a request: it has no reply-to and correlation-id \
            attributes; acknowledge it instead";
        return Err(settings::invalid(detail));
    };
    Ok(Json(Replied {
        result: outgoing::ack_outcome(outcome),
        correlation_id: address.correlation_id,
    }))
}

fn percent_encode(text: &str) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}

#[derive(utoipa::OpenApi)]
#[openapi(paths(request, find, reply))]
pub(super) struct Api;
