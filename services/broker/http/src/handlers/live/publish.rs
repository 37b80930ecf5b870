//! Publishes a live message, and optionally waits for its reply.

use std::sync::Arc;
use std::time::Duration;

use api::broker::MAX_WAIT_SECONDS;
use api::problem::Code;
use axum::extract::State;
use broker_core::Broker;
use broker_core::handlers::params::{BinaryPayload, JsonPayload};
use broker_core::live::Message;
use chassis::Caller;
use chassis::extract::{HeadersAndBody, Json, Path, Query};
use chassis::long_poll;
use chassis::problem::Problem;
use messaging::live::is_literal;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::message::{LiveMessage, MessageHeaderParam, header_block};
use crate::handlers::settings::{self, invalid};

/// Default time for which a request waits for its reply, in milliseconds.
const DEFAULT_WAIT_MS: u64 = 5_000;
/// Time for which a request still waits for its reply after the broker has started to drain.
const DRAIN_GRACE: Duration = Duration::from_secs(1);

#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
#[expect(dead_code, reason = "utoipa reads only the declaration")]
struct SubjectParam {
    /// Dot-separated tokens without white space, percent-encoded where a URL requires it.
    #[param(example = "prices.tea")]
    subject: String,
}

#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct PublishQuery {
    /// The subject to which subscribers publish their replies.
    #[param(nullable = false)]
    reply: Option<String>,
}

/// The result of a publish to a live subject.
#[derive(Serialize, ToSchema)]
pub(super) struct LivePublishResponse {
    /// True if a subscription or a capture matched the subject. This does not confirm a delivery.
    matched: bool,
}

/// Publish a live message
///
/// Sends the body to the current subscribers of the subject on all brokers, at most once. To reply
/// to a request, publish to its `reply` subject and pass its `traceparent`.
#[utoipa::path(post, path = "/v1/live/publish/{subject}", tag = "live",
    operation_id = "publish_live_message",
    params(SubjectParam, PublishQuery, MessageHeaderParam),
    request_body(content(
        (String = "text/plain", example = "hello"),
        (JsonPayload = "application/json"),
        (inline(BinaryPayload) = "application/octet-stream"))),
    responses((status = 200, body = LivePublishResponse, description = "The message was sent.")))]
pub(super) async fn publish(
    State(broker): State<Arc<Broker>>,
    Path(subject): Path<String>,
    Query(query): Query<PublishQuery>,
    caller: Caller,
    HeadersAndBody { headers, body }: HeadersAndBody,
) -> Result<Json<LivePublishResponse>, Problem> {
    check_literal(&subject)?;
    if let Some(reply) = &query.reply {
        check_literal(reply)?;
    }
    let message = Message {
        subject: subject.as_bytes(),
        reply: query.reply.as_deref().unwrap_or_default().as_bytes(),
        headers: &header_block(&headers)?,
        payload: &body,
    };
    until_linked(&broker).await;
    let matched = broker.live.publish(&caller, message).await?;
    Ok(Json(LivePublishResponse { matched }))
}

#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct RequestQuery {
    /// Maximum time to wait for the reply, in seconds, 0.001 to 60. Default: 5.
    #[param(nullable = false)]
    wait_seconds: Option<f64>,
}

/// Send a live request and wait for the reply
///
/// Publishes the body with a private reply subject, and returns the first reply.
#[utoipa::path(post, path = "/v1/live/request/{subject}", tag = "live",
    operation_id = "send_live_request",
    params(SubjectParam, RequestQuery, MessageHeaderParam),
    extensions(("x-long-poll" = json!({}))),
    request_body(content(
        (String = "text/plain", example = "hello"),
        (JsonPayload = "application/json"),
        (inline(BinaryPayload) = "application/octet-stream"))),
    responses(
        (status = 200, body = LiveMessage, description = "The reply."),
        (status = 404, description = "`service-not-found`: the subject has no responders."),
        (status = 504, description = "`upstream-timeout`: no reply has arrived. A responder may \
            have received the request.")))]
pub(super) async fn request(
    State(broker): State<Arc<Broker>>,
    Path(subject): Path<String>,
    Query(query): Query<RequestQuery>,
    caller: Caller,
    HeadersAndBody { headers, body }: HeadersAndBody,
) -> Result<Json<LiveMessage>, Problem> {
    check_literal(&subject)?;
    let wait_ms =
        settings::milliseconds("wait_seconds", query.wait_seconds, 0.001..=MAX_WAIT_SECONDS)?;
    let wait = Duration::from_millis(wait_ms.unwrap_or(DEFAULT_WAIT_MS));
    let message = Message {
        subject: subject.as_bytes(),
        reply: &[],
        headers: &header_block(&headers)?,
        payload: &body,
    };
    until_linked(&broker).await;
    let drained = async {
        broker.node.draining.cancelled().await;
        tokio::time::sleep(DRAIN_GRACE).await;
    };
    let result = tokio::select! {
        biased;
        result = long_poll::mark(broker.live.request(&caller, message, wait)) => result,
        () = drained => {
            let detail = format!(
                "the broker is shutting down, and no reply to the request on `{subject}` has \
                 arrived; a responder may have received the request"
            );
            return Err(Problem::new(Code::UpstreamTimeout, detail));
        }
    };
    Ok(Json(result?.into()))
}

/// Waits briefly if the broker has just started and does not know the other brokers' subscriptions.
async fn until_linked(broker: &Broker) {
    if let Some(linked) = broker.live_links.starting() {
        linked.await;
    }
}

/// Rejects an empty subject, and wildcards, which the hub would take as plain text.
fn check_literal(subject: &str) -> Result<(), Problem> {
    if subject.is_empty() || !is_literal(subject) {
        return Err(invalid(format!(
            "invalid subject `{subject:.200}`: a message needs a subject that is not empty and \
             has no wildcard `*` or `>`"
        )));
    }
    Ok(())
}
