//! The gRPC health checking protocol, `grpc.health.v1.Health`.
//!
//! As in etcd, the only service is the server as a whole, and its status does not depend on a
//! quorum. A draining node is not serving.

use api::etcd::{Enum, HealthCheckRequest, HealthCheckResponse, ServingStatus};
use axum::extract::{Request, State};
use axum::response::Response;
use bytes::Bytes;
use chassis::sse::Endless;
use futures_util::{StreamExt as _, stream};
use http_body_util::Full;

use super::super::super::App;
use super::super::error::{self, EtcdError, GrpcCode};
use super::super::request_body::read_grpc;
use super::{frame, streaming, success};

pub(in super::super) async fn check(
    State(app): State<App>,
    request: Request,
) -> Result<Response, EtcdError> {
    match status(&app, &read_grpc(request, &app).await?) {
        ServingStatus::ServiceUnknown => Err(EtcdError::new(GrpcCode::NotFound, "unknown service")),
        status => Ok(success(Full::new(message(status)))),
    }
}

/// Sends the current status, and `NOT_SERVING` when the node drains.
pub(in super::super) async fn watch(
    State(app): State<App>,
    request: Request,
) -> Result<Response, EtcdError> {
    let current = status(&app, &read_grpc(request, &app).await?);
    let last = (current == ServingStatus::Serving).then(|| Ok(message(ServingStatus::NotServing)));
    let on_drain = async move {
        app.draining().cancelled().await;
        stream::iter(last.into_iter().chain([Err(error::STOPPED)]))
    };
    let messages = stream::iter([Ok(message(current))]).chain(stream::once(on_drain).flatten());
    let mut response = streaming(messages);
    response.extensions_mut().insert(Endless);
    Ok(response)
}

fn status(app: &App, request: &HealthCheckRequest) -> ServingStatus {
    if !request.service.is_empty() {
        ServingStatus::ServiceUnknown
    } else if app.draining().is_cancelled() {
        ServingStatus::NotServing
    } else {
        ServingStatus::Serving
    }
}

fn message(status: ServingStatus) -> Bytes {
    frame::encode(&HealthCheckResponse { status: Enum(status) })
}
