//! The gRPC health checking protocol, `grpc.health.v1.Health`.
//!
//! As in etcd, the only service is the server as a whole, and its status does not depend on a
//! quorum. A node is not serving while it drains or its disk is stalled.

use api::etcd::{Enum, HealthCheckRequest, HealthCheckResponse, ServingStatus};
use axum::extract::{Request, State};
use axum::response::Response;
use bytes::Bytes;
use chassis::progress::Cause;
use chassis::sse::Endless;
use futures_util::{StreamExt as _, stream};
use http_body_util::Full;
use telemetry::trace;

use super::super::super::App;
use super::super::error::{self, EtcdError, GrpcCode};
use super::super::request_body::read_grpc;
use super::{frame, streaming, success};

pub(in super::super) async fn check(
    State(app): State<App>,
    request: Request,
) -> Result<Response, EtcdError> {
    trace::mark_idle();
    match status(&app, &read_grpc(request, &app).await?) {
        ServingStatus::ServiceUnknown => Err(EtcdError::new(GrpcCode::NotFound, "unknown service")),
        status => Ok(success(Full::new(message(status)))),
    }
}

/// Sends the current status and every change, until the node drains.
pub(in super::super) async fn watch(
    State(app): State<App>,
    request: Request,
) -> Result<Response, EtcdError> {
    let current = status(&app, &read_grpc(request, &app).await?);
    let changes = stream::unfold((app, current), |(app, sent)| async move {
        let next = next_status(&app, sent).await?;
        Some((next, (app, next)))
    });
    let statuses = stream::iter([current]).chain(changes);
    let messages = statuses.map(message).map(Ok).chain(stream::iter([Err(error::STOPPED)]));
    let mut response = streaming(messages);
    response.extensions_mut().insert(Endless);
    Ok(response)
}

/// Waits for the status that follows `sent`. Returns `None` if the drain leaves none to send.
async fn next_status(app: &App, sent: ServingStatus) -> Option<ServingStatus> {
    let is_serving = sent == ServingStatus::Serving;
    tokio::select! {
        biased;
        () = app.draining().cancelled() => is_serving.then_some(ServingStatus::NotServing),
        () = app.progress().stalled_by(Cause::Disk), if is_serving => {
            Some(ServingStatus::NotServing)
        }
        () = app.progress().recovered_from(Cause::Disk), if sent == ServingStatus::NotServing => {
            Some(ServingStatus::Serving)
        }
    }
}

fn status(app: &App, request: &HealthCheckRequest) -> ServingStatus {
    if !request.service.is_empty() {
        ServingStatus::ServiceUnknown
    } else if app.draining().is_cancelled() || app.progress().is_stalled_by(Cause::Disk) {
        ServingStatus::NotServing
    } else {
        ServingStatus::Serving
    }
}

fn message(status: ServingStatus) -> Bytes {
    frame::encode(&HealthCheckResponse { status: Enum(status) })
}
