//! `GET /v1/queues/{queue}/peek`.

use std::sync::Arc;

use api::broker::{DEFAULT_RECEIVE, MAX_RECEIVE, PEEK, Peeked};
use axum::Router;
use axum::extract::State;
use broker_core::Broker;
use broker_core::delivery::long_poll::WaitLimit;
use broker_core::features::Feature;
use broker_core::handlers::params::ExtendedName;
use broker_core::queues::peek::{PeekPosition, PeekReply, StoredMessage};
use broker_core::request_reply::ReplyRetention;
use chassis::deadline::Deadline;
use chassis::extract::{Json, Path, Query};
use chassis::paging::{self, Paged};
use chassis::problem::Problem;
use chassis::routing::get;
use messaging::ids::MessageId;
use serde::Deserialize;

use super::params::QueueParam;
use super::{outgoing, settings};

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new().route(PEEK, get(peek))
}

/// The query of [`peek`], whose OpenAPI description explains the parameters.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct PeekQuery {
    limit: Option<u32>,
    cursor: Option<String>,
    correlation_id: Option<String>,
    wait_seconds: Option<f64>,
}

/// Peek at messages
///
/// Returns the next messages in delivery order without delivering them or changing any counter.
/// Messages that wait behind an in-flight message of their group are not included.
#[utoipa::path(get, path = "/v1/queues/{queue}/peek", tag = "queues",
    params(QueueParam,
        ("limit" = Option<u32>, Query,
            description = "Maximum number of messages, 1 to 1,000. Default: 10."),
        ("cursor" = Option<String>, Query, description = "The `cursor` of the previous page."),
        ("correlation_id" = Option<String>, Query, description = "Returns only the first message \
            that was sent with this `x-correlation-id`."),
        ("wait_seconds" = Option<f64>, Query, description = "Maximum time to wait for the message \
            with `correlation_id`, in seconds, 0 to 60. Default: 0.")),
    responses(
        (status = 200, body = Paged<Peeked>, description = "The messages, possibly none."),
        (status = 404, description = "`queue-not-found`")))]
async fn peek(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(queue)): Path<ExtendedName>,
    Query(query): Query<PeekQuery>,
    deadline: Option<Deadline>,
) -> Result<Json<Paged<Peeked>>, Problem> {
    let wait = settings::wait(query.wait_seconds)?;
    let max = settings::count("limit", query.limit, DEFAULT_RECEIVE, MAX_RECEIVE)?;
    let after = match query.cursor.as_deref() {
        None | Some("") => None,
        Some(cursor) => Some(decode(cursor)?),
    };
    let PeekReply { messages, has_more } = match query.correlation_id {
        Some(_) if after.is_some() => {
            let detail = "cursor does not apply to a peek by correlation_id; omit one of them";
            return Err(settings::invalid(detail));
        }
        Some(id) => {
            let wait_limit = WaitLimit { wait, deadline };
            let retention = ReplyRetention::Keep;
            let reply =
                broker.request_reply.await_reply(&queue, &id, wait_limit, retention).await?;
            PeekReply { messages: Vec::from_iter(reply), has_more: false }
        }
        None if wait.is_zero() => {
            if after.is_some() {
                broker.node.require(Feature::PeekPaging).await?;
            }
            broker.queues.peek(&queue, max, after).await?
        }
        None => {
            return Err(settings::invalid(
                "wait_seconds requires correlation_id in a peek; use receive to wait for any message",
            ));
        }
    };
    let cursor = if has_more { messages.last().map(encode) } else { None };
    let messages =
        messages.into_iter().map(|message| outgoing::peeked(message, broker.node.skew()));
    Ok(Json(Paged::new(Peeked { messages: messages.collect() }, cursor)))
}

fn encode(last: &StoredMessage) -> String {
    paging::encode(&[&[last.stored.priority][..], &last.id.0.to_be_bytes()].concat())
}

fn decode(cursor: &str) -> Result<PeekPosition, Problem> {
    let bytes = <[u8; 9]>::try_from(paging::decode(cursor)?);
    let [priority, id @ ..] = bytes.map_err(|_| paging::invalid_cursor())?;
    Ok(PeekPosition { priority, id: MessageId(u64::from_be_bytes(id)) })
}

#[derive(utoipa::OpenApi)]
#[openapi(paths(peek))]
pub(super) struct Api;
