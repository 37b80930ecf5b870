//! The Durable Streams API (<https://github.com/durable-streams/durable-streams>): byte streams at
//! `/streams/{path}`. See `docs/protocols/durable-streams.md`.

mod append;
mod cors;
mod create;
mod cursor;
mod failure;
mod json;
mod live;
mod observe;
mod params;
mod read;
mod request;

use std::sync::Arc;
use std::time::Duration;

use api::auth::Role::{Admin, Read, Write};
use axum::Router;
use axum::extract::{FromRef, State};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse as _, Response};
use broker_core::Broker;
use broker_core::streams::Start;
use chassis::auth::Need::Named;
use chassis::auth::{Rule, rule};
use chassis::error_formats::Render;
use chassis::extract::Path;
use chassis::routing::{MethodRouterExt as _, put};
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderName, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderMap, StatusCode};
use messaging::stream::{Lifetime, Position, StreamCommand};
use telemetry::metrics::Registry;

use crate::StreamsSettings;
use failure::Failure;
use params::StreamParam;

/// The path prefix of the API.
pub const ROOT: &str = "/streams";
/// The route of a stream.
const STREAM: &str = "/streams/{*path}";

/// The roles that a stream requires. Writers create their own streams.
pub const RULES: &[Rule] = &[rule(STREAM, Named(Read), Named(Write)).delete(Named(Admin))];

const NEXT_OFFSET: HeaderName = HeaderName::from_static("stream-next-offset");
const CURSOR: HeaderName = HeaderName::from_static("stream-cursor");
const UP_TO_DATE: HeaderName = HeaderName::from_static("stream-up-to-date");
const CLOSED: HeaderName = HeaderName::from_static("stream-closed");
const SEQ: HeaderName = HeaderName::from_static("stream-seq");
const TTL: HeaderName = HeaderName::from_static("stream-ttl");
const EXPIRES_AT: HeaderName = HeaderName::from_static("stream-expires-at");
const SSE_ENCODING: HeaderName = HeaderName::from_static("stream-sse-data-encoding");
const PRODUCER_ID: HeaderName = HeaderName::from_static("producer-id");
const PRODUCER_EPOCH: HeaderName = HeaderName::from_static("producer-epoch");
const PRODUCER_SEQ: HeaderName = HeaderName::from_static("producer-seq");
const EXPECTED_SEQ: HeaderName = HeaderName::from_static("producer-expected-seq");
const RECEIVED_SEQ: HeaderName = HeaderName::from_static("producer-received-seq");
const RESOURCE_POLICY: HeaderName = HeaderName::from_static("cross-origin-resource-policy");

const TRUE: HeaderValue = HeaderValue::from_static("true");
const NO_STORE: HeaderValue = HeaderValue::from_static("no-store");

/// The state of the handlers.
#[derive(Clone)]
struct ApiState {
    broker: Arc<Broker>,
    /// Maximum duration of a `live=long-poll` read.
    long_poll_limit: Duration,
}

impl FromRef<ApiState> for Arc<Broker> {
    fn from_ref(state: &ApiState) -> Self {
        state.broker.clone()
    }
}

/// Returns the routes of the API.
pub fn router(
    broker: &Arc<Broker>,
    settings: &StreamsSettings,
    registry: &Registry,
) -> Router<Arc<Broker>> {
    let stream = put(create::create)
        .or_post(append::append)
        .or_get(read::read)
        .or_head(head)
        .or_delete(delete);
    let stream = stream.options(StatusCode::NO_CONTENT);
    let policy = cors::policy(&settings.origins);
    let long_poll_limit = Duration::from_secs(settings.long_poll_seconds);
    Router::new()
        .route(STREAM, stream)
        .layer(from_fn_with_state(Arc::new(observe::Metrics::new(registry)), observe::layer))
        .layer(from_fn_with_state(policy, cors::secured))
        .with_state(ApiState { broker: broker.clone(), long_poll_limit })
}

/// Builds the OpenAPI document of the API.
pub fn openapi() -> utoipa::openapi::OpenApi {
    <Api as utoipa::OpenApi>::openapi()
}

/// The name of the protocol in the lists of connections and consumers.
const PROTOCOL: &str = "durable-streams";

/// Returns the name of the protocol if `request` belongs to this API.
pub fn protocol_of(request: &axum::extract::Request) -> Option<&'static str> {
    request.uri().path().starts_with(ROOT).then_some(PROTOCOL)
}

/// The format in which the shared middleware rejects a request under [`ROOT`].
pub const ERROR_FORMAT: (&str, Render) = (ROOT, failure::render);

/// Adds the browser security headers, which prevent MIME sniffing.
fn secure(headers: &mut HeaderMap) {
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(RESOURCE_POLICY, HeaderValue::from_static("cross-origin"));
}

/// Get stream metadata
///
/// This request does not reset the stream's TTL.
#[utoipa::path(head, path = STREAM, tag = "streams", params(StreamParam),
    responses(
        (status = 200, description = "Headers: `Content-Type`, `Stream-Next-Offset`, `Stream-TTL` \
            or `Stream-Expires-At`, `Stream-Closed`."),
        (status = 404, description = "The stream does not exist.")))]
async fn head(
    State(broker): State<Arc<Broker>>,
    Path(path): Path<String>,
) -> Result<Response, Failure> {
    let path = request::path(&path)?;
    broker_core::trace::stream_request("head", path.as_str());
    let (_, view) = broker.streams.peek_stream(&path, Start::Tail).await?;
    let mut headers = offset_headers(view.tail, view.closed);
    headers.insert(CONTENT_TYPE, text(&view.config.content_type));
    headers.insert(CACHE_CONTROL, NO_STORE);
    match view.config.lifetime {
        Lifetime::Unbounded => {}
        Lifetime::Idle(seconds) => {
            headers.insert(TTL, HeaderValue::from(seconds));
        }
        Lifetime::Until(end) => {
            headers.insert(EXPIRES_AT, text(&broker.node.timestamp(end)));
        }
    }
    Ok(headers.into_response())
}

/// Delete a stream
///
/// Deletes the stream and its data. The path can then be reused.
#[utoipa::path(delete, path = STREAM, tag = "streams", params(StreamParam),
    responses(
        (status = 204, description = "The stream was deleted."),
        (status = 404, description = "The stream does not exist.")))]
async fn delete(
    State(broker): State<Arc<Broker>>,
    Path(path): Path<String>,
) -> Result<StatusCode, Failure> {
    let path = request::path(&path)?;
    broker_core::trace::stream_request("delete", path.as_str());
    let command = StreamCommand::Delete { path: path.clone() };
    broker.streams.change_stream(&path, &command, &[], None).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Returns the `Stream-Next-Offset` and `Stream-Closed` headers.
fn offset_headers(tail: Position, closed: bool) -> HeaderMap {
    let mut headers = HeaderMap::with_capacity(8);
    headers.insert(NEXT_OFFSET, text(&tail.to_string()));
    if closed {
        headers.insert(CLOSED, TRUE);
    }
    headers
}

/// Converts text that is known to be a valid header value.
fn text(text: &str) -> HeaderValue {
    HeaderValue::from_bytes(text.as_bytes()).unwrap_or_else(|_| HeaderValue::from_static(""))
}

#[derive(utoipa::OpenApi)]
#[openapi(
    paths(create::create, append::append, read::read, head, delete),
    tags((name = "streams",
        description = "The Durable Streams protocol: append-only byte or JSON streams at any path."))
)]
struct Api;
