//! `/v1/archive`: the base backups and the changes that the archiver of continuous backups stores.

use api::problem::Code;
use archive::{BaseRequest, ChangesRequest, Frame, MEDIA_TYPE};
use axum::body::Body;
use axum::http::header;
use axum::middleware::{from_extractor_with_state, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Router};
use bytes::BytesMut;
use chassis::archive_status::{self, ArchiveMonitor};
use chassis::extract;
use chassis::problem::Problem;
use chassis::routing::post;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use serde::de::DeserializeOwned;

use super::openapi_parts::Binary;
use super::params::invalid;
use super::{App, Authenticated, audit, snapshot};
use crate::backup::archive::{Cursor, PART, changes, start};
use crate::backup::{Backup, Interrupted, Padding};
use crate::trace;

pub(super) fn router(app: &App, monitor: ArchiveMonitor) -> Router<App> {
    let status = archive_status::router(monitor.clone())
        .route_layer(from_extractor_with_state::<Authenticated, _>(app.clone()))
        .route_layer(from_fn_with_state(app.clone(), audit::log));
    status
        .route(archive::BASE_ROUTE, post(base))
        .route(archive::CHANGES_ROUTE, post(changes).layer(Extension(monitor)))
}

/// Download a base backup for an archive
///
/// Streams the whole store at one revision, with the cursor from which `POST /v1/archive/changes`
/// continues. `quartet backup` calls it. The request and the response are binary frames of the archive
/// protocol, and include users and password hashes.
#[utoipa::path(post, path = "/v1/archive/base", tag = "cluster", operation_id = "archive_base",
    request_body(content = inline(Binary), content_type = "application/octet-stream",
        description = "One encoded request for a base backup.", example = json!("<binary request>")),
    responses(
        (status = 200, body = inline(Binary), content_type = "application/octet-stream",
            description = "The frames of the base backup."),
        (status = 503, description = "`no-leader`: this node cannot reach a quorum. `overloaded`: it \
            is already streaming 4 backups."),
    ))]
pub(super) async fn base(
    Authenticated(app): Authenticated,
    extract::Body(body): extract::Body,
) -> Result<Response, Problem> {
    // The base has no reusable parts.
    decode_request::<BaseRequest>(&body)?;
    let coordinator = app.coordinator().clone();
    coordinator.barrier().await?;
    let captured =
        runtime::spawn_blocking("capture_store", move || coordinator.recent_with_index()).await;
    let (store, applied) = captured.map_err(|error| Problem::internal(&error))?;
    if store.cluster_id() == 0 {
        return Err(Problem::new(Code::NoLeader, "the cluster is starting; retry shortly"));
    }
    let cursor = Cursor::of_base(&store, applied, app.coordinator().unix_ms());
    cursor.pin(app.coordinator());
    let checkpoint = cursor.checkpoint();
    trace::archive("archive base", &checkpoint);
    let part = Frame::Part { name: PART.to_owned(), is_reusable: false };
    let first = [Frame::Start(start(&store)), part];
    let last = [Frame::Checkpoint(checkpoint), Frame::End];
    let backup = Backup::start(&app.inner.backups, store, Padding::None).await?;
    let data = snapshot::chunks(&app, backup).map_ok(move |chunk| {
        // A slow download can outlast the pin.
        cursor.pin(app.coordinator());
        Frame::Data(chunk.bytes)
    });
    Ok(respond(stream::iter(first).map(Ok).chain(data).chain(stream::iter(last).map(Ok))))
}

/// Download changes for an archive
///
/// Returns the committed log entries after a cursor, up to about 8 MiB, and describes the destructive
/// ones. `quartet backup` calls it. The node retains the log after the cursor for a limited time and
/// size. If it no longer has these entries, the response says that the archive needs a new base.
#[utoipa::path(post, path = "/v1/archive/changes", tag = "cluster", operation_id = "archive_changes",
    request_body(content = inline(Binary), content_type = "application/octet-stream",
        description = "One encoded request for changes.", example = json!("<binary request>")),
    responses(
        (status = 200, body = inline(Binary), content_type = "application/octet-stream",
            description = "The frames of one batch of changes."),
        (status = 503, description = "`no-leader`: this node cannot reach a quorum. `overloaded`: it \
            is already streaming 4 backups."),
    ))]
pub(super) async fn changes(
    Authenticated(app): Authenticated,
    Extension(monitor): Extension<ArchiveMonitor>,
    extract::Body(body): extract::Body,
) -> Result<Response, Problem> {
    let request: ChangesRequest = decode_request(&body)?;
    let archived_ms = request.archived_ms;
    let failure = request.failure.clone();
    let permit = app.inner.backups.admit()?;
    let confirmed_ms = app.coordinator().unix_ms();
    app.coordinator().barrier().await?;
    let read =
        move || (changes::read(app.coordinator(), app.groups(), &request, confirmed_ms), permit);
    let (frames, permit) = runtime::spawn_blocking("read_archive_changes", read)
        .await
        .map_err(|error| Problem::internal(&error))?;
    let frames = frames.map_err(|error| Problem::internal(&error))?;
    if let [.., Frame::Checkpoint(checkpoint), Frame::End] = &frames[..] {
        trace::archive("archive changes", checkpoint);
        monitor.record(archived_ms);
        monitor.record_failure(&failure);
    }
    Ok(respond(stream::iter(frames).map(move |frame| {
        // The permit limits the memory of the batches that clients have yet to read.
        let _permit = &permit;
        Ok(frame)
    })))
}

fn decode_request<R: DeserializeOwned>(body: &[u8]) -> Result<R, Problem> {
    let request = archive::decode(&mut BytesMut::from(body)).ok().flatten();
    request.ok_or_else(|| {
        invalid("the body is not a request of the archive protocol; use `quartet backup`")
    })
}

fn respond(frames: impl Stream<Item = Result<Frame, Interrupted>> + Send + 'static) -> Response {
    let body = Body::from_stream(frames.map_ok(|frame| archive::encode(&frame)));
    ([(header::CONTENT_TYPE, MEDIA_TYPE)], body).into_response()
}
