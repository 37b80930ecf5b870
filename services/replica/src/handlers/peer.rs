//! Peer endpoints within a group: the replication stream, the links for Pub/Sub, and member RPC.

use std::convert::Infallible;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use chassis::extract::Json;
use chassis::routing::post;
use futures_util::{StreamExt as _, TryStreamExt as _};
use http::{HeaderName, HeaderValue, header};
use runtime::Spawn as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::divergence::DivergenceChecker;
use crate::peer::copy::{self, CopyRequest};
use crate::peer::rpc::{MemberReply, MemberRequest, RPC_PATH};
use crate::peer::{OUTBOUND_MAX, PeerError, Process, STREAM};
use crate::pubsub::FrameQueue;
use crate::pubsub::frames::Downstream;
use crate::replica::ReplicaHandle;
use crate::stream::pubsub::{self, PUBSUB_PATH};
use crate::stream::serve::serve;

type StreamState = (ReplicaHandle, TaskTracker, CancellationToken);

pub(super) fn router(state: StreamState, checker: DivergenceChecker) -> Router {
    let rpc_router = Router::new().route(RPC_PATH, post(rpc)).with_state(checker);
    let streams = Router::new().route(STREAM, post(stream)).route(PUBSUB_PATH, post(link));
    streams.with_state(state).merge(rpc_router)
}

async fn rpc(
    State(checker): State<DivergenceChecker>,
    Json(request): Json<MemberRequest>,
) -> Json<MemberReply> {
    Json(checker.handle_request(request).await)
}

/// Serves one replica: the request body carries its reports, and the response body the entries.
async fn stream(
    State((replica, tasks, draining)): State<StreamState>,
    request: Request,
) -> Response {
    let (outbound, body) = mpsc::channel(OUTBOUND_MAX);
    let process = Process::from_headers(request.headers());
    let copy_request = CopyRequest::from_headers(request.headers());
    let inbound = request.into_body().into_data_stream();
    let inbound = inbound.map_err(|error| PeerError::Broken(error.into()));
    tasks.spawn_for_request(
        "replication_stream",
        serve(replica.shared, inbound, outbound, process, copy_request, draining),
    );
    let frames = ReceiverStream::new(body).map(Ok::<Bytes, Infallible>);
    let binary = HeaderValue::from_static("application/octet-stream");
    let no_store = HeaderValue::from_static("no-store");
    let resumable = (HeaderName::from_static(copy::HEADER), HeaderValue::from_static("1"));
    let headers = [(header::CONTENT_TYPE, binary), (header::CACHE_CONTROL, no_store), resumable];
    (headers, Body::from_stream(frames)).into_response()
}

/// Serves one link of the message bus: both bodies carry messages.
async fn link(State((replica, tasks, draining)): State<StreamState>, request: Request) -> Response {
    let outbound = Arc::new(FrameQueue::default());
    let inbound = request.into_body().into_data_stream();
    let inbound = inbound.map_err(|error| PeerError::Broken(error.into()));
    tasks.spawn_for_request(
        "pubsub_link",
        pubsub::serve::serve(replica, inbound, Arc::clone(&outbound), draining),
    );
    let frames = outbound.into_stream(Downstream::KeepAlive.encode()).map(Ok::<Bytes, Infallible>);
    let headers =
        [(header::CONTENT_TYPE, "application/octet-stream"), (header::CACHE_CONTROL, "no-store")];
    (headers, Body::from_stream(frames)).into_response()
}
