//! `GET /streams/{path}`: catch-up reads and long polls.

use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use broker_core::Broker;
use broker_core::delivery::long_poll::WaitLimit;
use broker_core::directory::StreamsHandle;
use broker_core::handlers::params::BinaryPayload;
use broker_core::streams::{Start, StreamView, WaitOutcome};
use chassis::connections::{HttpConsumer, Resource};
use chassis::deadline::Deadline;
use chassis::extract::{Path, Query};
use chassis::payload::{self, Parts};
use http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue, StatusCode};
use messaging::stream::StreamPath;
use telemetry::trace;
use tokio::time::Instant;

use super::failure::Failure;
use super::params::StreamParam;
use super::request::{self, Mode, ReadOptions};
use super::{
    ApiState, CURSOR, NO_STORE, TRUE, UP_TO_DATE, cursor, json, live, offset_headers, text,
};

/// Data at an offset is immutable, so caches may serve it.
const CACHED: HeaderValue =
    HeaderValue::from_static("public, max-age=60, stale-while-revalidate=300");

/// Read a stream
///
/// Returns up to about 1 MiB from `offset`. Continue with the `Stream-Next-Offset` of the response.
#[utoipa::path(get, path = super::STREAM, tag = "streams",
    extensions(("x-long-poll" = json!({"query": "live=long-poll"}))),
    params(StreamParam,
        ("offset" = Option<String>, Query, description = "Start position: `-1` (the beginning), \
            `now`, or an offset that the server returned. Required with `live`. Default: `-1`."),
        ("live" = Option<String>, Query, description = "`long-poll` waits for new data, and `sse` \
            streams it as server-sent events."),
        ("cursor" = Option<u64>, Query, description = "The `Stream-Cursor` of the previous live \
            response. It lets caches collapse requests."),
        ("if-none-match" = Option<String>, Header,
            description = "The `ETag` of an earlier response for the same range.")),
    responses(
        (status = 200, content((inline(BinaryPayload) = "application/octet-stream"),
            (inline(BinaryPayload) = "*/*")),
            description = "The data, with the stream's content type. Headers: `Stream-Next-Offset`, \
            `Stream-Up-To-Date`, `Stream-Closed`, `Stream-Cursor`, `ETag`."),
        (status = 204, description = "No data arrived before the long poll ended."),
        (status = 304, description = "The range matches `If-None-Match`."),
        (status = 400, description = "A header, parameter or JSON body is invalid."),
        (status = 404, description = "The stream does not exist.")))]
pub(super) async fn read(
    State(ApiState { broker, long_poll_limit }): State<ApiState>,
    Path(path): Path<String>,
    Query(parameters): Query<Vec<(String, String)>>,
    deadline: Option<Deadline>,
    consumer: HttpConsumer,
    headers: HeaderMap,
) -> Result<Response, Failure> {
    let path = request::path(&path)?;
    broker_core::trace::stream_request("read", path.as_str());
    let options = request::read_options(&parameters)?;
    let resource = Resource::new("stream", path.as_str().as_bytes());
    match options.mode {
        Mode::CatchUp => {
            let (group, view) = broker.streams.read_stream(&path, options.start).await?;
            Ok(page(&group, &view, &options, &headers))
        }
        Mode::LongPoll => {
            let _consumption = consumer.poll(super::PROTOCOL, resource);
            let wait_limit = WaitLimit { wait: long_poll_limit, deadline };
            long_poll(&broker, &path, &options, wait_limit, &headers).await
        }
        Mode::Events => {
            let response = live::events(&broker, &path, &options).await?;
            Ok(consumer.stream(super::PROTOCOL, resource).attach_to(response))
        }
    }
}

async fn long_poll(
    broker: &Broker,
    path: &StreamPath,
    options: &ReadOptions,
    wait_limit: WaitLimit,
    headers: &HeaderMap,
) -> Result<Response, Failure> {
    trace::mark_idle();
    let mut reader = broker.streams.live_stream(path, options.start).await?;
    let now = broker.node.clock.now();
    let until = Instant::now() + wait_limit.remaining(now);
    let outcome = reader.wait(until).await?;
    let view = reader.view();
    let cursor = cursor::next(broker.node.now_ms(), options.cursor);
    let mut response = match outcome {
        WaitOutcome::Changed if !view.appends.is_empty() => {
            trace::mark_active();
            page(reader.group(), view, options, headers)
        }
        WaitOutcome::Changed | WaitOutcome::TimedOut => {
            let mut response_headers = offset_headers(view.tail, view.closed);
            response_headers.insert(UP_TO_DATE, TRUE);
            response_headers.insert(CACHE_CONTROL, NO_STORE);
            (StatusCode::NO_CONTENT, response_headers).into_response()
        }
    };
    response.headers_mut().insert(CURSOR, HeaderValue::from(cursor));
    Ok(response)
}

/// Builds the response for a range of a stream.
fn page(
    group: &StreamsHandle,
    view: &StreamView,
    options: &ReadOptions,
    headers: &HeaderMap,
) -> Response {
    let mut response_headers = offset_headers(view.next, view.is_end());
    response_headers.insert(CONTENT_TYPE, text(&view.config.content_type));
    if view.is_up_to_date() {
        response_headers.insert(UP_TO_DATE, TRUE);
    }
    if options.start == Start::Tail {
        // The tail moves, so this response must not be cached.
        response_headers.insert(CACHE_CONTROL, NO_STORE);
    } else {
        let tag = tag(group, view);
        let is_unmodified =
            headers.get_all(IF_NONE_MATCH).iter().any(|list| matches_etag(list, &tag));
        response_headers.insert(CACHE_CONTROL, CACHED);
        response_headers.insert(ETAG, text(&tag));
        if is_unmodified {
            response_headers.remove(CONTENT_TYPE);
            return (StatusCode::NOT_MODIFIED, response_headers).into_response();
        }
    }
    let body = Parts::from_iter([payload::share(body(view).into())]);
    (response_headers, body).into_response()
}

/// Returns the body for a range of a stream.
pub(super) fn body(view: &StreamView) -> Vec<u8> {
    if view.config.is_json() { json::array(&view.appends) } else { view.appends.concat() }
}

/// Returns the ETag of a range. A stream that is re-created at the same path has another id.
fn tag(group: &StreamsHandle, view: &StreamView) -> String {
    let StreamView { id, start, next, .. } = view;
    let closed = if view.is_end() { ":c" } else { "" };
    format!("\"{}-{}:{start}:{next}{closed}\"", group.id().0, id.0)
}

/// Returns true if an `If-None-Match` list matches `tag`.
fn matches_etag(list: &HeaderValue, tag: &str) -> bool {
    let mut candidates = list.to_str().unwrap_or_default().split(',').map(str::trim);
    candidates.any(|candidate| {
        // `If-None-Match` uses the weak comparison.
        let candidate = candidate.strip_prefix("W/").unwrap_or(candidate);
        candidate == tag || candidate == "*"
    })
}
