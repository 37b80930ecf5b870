//! `POST /v1/archive/base` and `POST /v1/archive/changes`: the routes of the archiver.

use std::convert::Infallible;
use std::sync::Arc;

use archive::{BASE_ROUTE, CHANGES_ROUTE, ChangesRequest, Frame, MEDIA_TYPE};
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Router};
use broker_core::Broker;
use broker_core::handlers::params::BinaryPayload;
use bytes::{Bytes, BytesMut};
use chassis::archive_status::{self, ArchiveMonitor};
use chassis::extract;
use chassis::problem::Problem;
use chassis::routing::post;
use futures_util::stream;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use serde::de::DeserializeOwned;

#[derive(utoipa::OpenApi)]
#[openapi(paths(base, changes))]
pub(super) struct Api;

pub(super) fn router(monitor: ArchiveMonitor) -> Router<Arc<Broker>> {
    archive_status::router(monitor.clone())
        .route(BASE_ROUTE, post(base))
        .route(CHANGES_ROUTE, post(changes).layer(Extension(monitor)))
}

/// Stream a base backup
///
/// Used by `quartet backup`. Streams the state of every partition, queue and stream group of the
/// cluster, without the parts of messages that the request lists as stored. If the backup fails
/// midway, the broker aborts the response.
#[utoipa::path(post, path = "/v1/archive/base", tag = "cluster", operation_id = "archive_base",
    request_body(content = inline(BinaryPayload), content_type = "application/octet-stream",
        description = "The history of the archive, and the names of its stored parts."),
    responses(
        (status = 200, content_type = "application/octet-stream",
            body = inline(BinaryPayload), description = "The frames of the base backup."),
        (status = 409, description = "`conflict`: a broker runs an older release."),
        (status = 503, description = "`no-leader` or `unavailable`: the catalog or another group \
            has no quorum. `overloaded`: this broker is already streaming 4 backups.")))]
async fn base(
    State(broker): State<Arc<Broker>>,
    extract::Body(body): extract::Body,
) -> Result<Response, Problem> {
    let frames = broker.backups.archive_base(decode(body)?).await?;
    Ok(respond(Body::from_stream(frames)))
}

/// Get the changes after a cursor
///
/// Used by `quartet backup`. Returns one batch of committed log entries of the whole cluster, and
/// keeps the entries after the cursor on all brokers for a limited time.
#[utoipa::path(post, path = "/v1/archive/changes", tag = "cluster", operation_id = "archive_changes",
    request_body(content = inline(BinaryPayload), content_type = "application/octet-stream",
        description = "The history of the archive, and the cursor of its last checkpoint."),
    responses(
        (status = 200, content_type = "application/octet-stream",
            body = inline(BinaryPayload),
            description = "The frames of the batch, or the reason why a new base backup is needed."),
        (status = 409, description = "`conflict`: a broker runs an older release."),
        (status = 503, description = "`no-leader` or `unavailable`: the catalog or another group \
            has no quorum.")))]
async fn changes(
    State(broker): State<Arc<Broker>>,
    Extension(monitor): Extension<ArchiveMonitor>,
    extract::Body(body): extract::Body,
) -> Result<Response, Problem> {
    let request: ChangesRequest = decode(body)?;
    let frames = broker.backups.archive_changes(request.clone()).await?;
    let start = frames.first().and_then(|frame| decode(frame.clone()).ok());
    if matches!(start, Some(Frame::Start(start)) if start.history == request.history) {
        monitor.record(request.archived_ms);
        monitor.record_failure(&request.failure);
    }
    Ok(respond(Body::from_stream(stream::iter(frames.into_iter().map(Ok::<_, Infallible>)))))
}

fn decode<R: DeserializeOwned>(body: Bytes) -> Result<R, Problem> {
    let mut body = BytesMut::from(body);
    match archive::decode(&mut body) {
        Ok(Some(request)) if body.is_empty() => Ok(request),
        _ => Err(super::invalid("the body is not a request of `quartet backup`")),
    }
}

fn respond(frames: Body) -> Response {
    ([(CONTENT_TYPE, MEDIA_TYPE), (CACHE_CONTROL, "no-store")], frames).into_response()
}
