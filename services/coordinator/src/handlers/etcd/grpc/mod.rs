//! The gRPC transport: framing, trailers and statuses.
//!
//! gRPC calls pass through the same middleware and handlers as `/v3`. tonic's server is not used,
//! because it encodes each response into one buffer: it could neither send a large range in chunks
//! nor share encoded events among watchers.

pub(super) mod body;
pub(super) mod frame;
#[cfg(test)]
mod fuzz;
pub(super) mod health;
pub(super) mod kv;
pub(super) mod metrics;

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use api::problem::Code;
use axum::body::Body;
use axum::extract::Request;
use axum::handler::Handler;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use chassis::fast_path::ResponseFuture;
use chassis::grpc::{MEDIA_TYPE, STATUS};
use chassis::limit_overrides::is_grpc;
use chassis::problem::Problem;
use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use http::{HeaderMap, HeaderValue, Version, header};
use http_body::{Frame, SizeHint};
use http_body_util::StreamBody;
use telemetry::trace::{self, Value};

use super::super::App;
use super::EtcdError;
use super::error::{INVALID_AUTH_TOKEN, NO_LEADER, PERMISSION_DENIED, USER_EMPTY};
use super::require_leader::{self, USE_OTHER_MEMBER};

/// Serves a handler as a gRPC method: checks the protocol, and turns its error into a status.
#[derive(Clone)]
pub(super) struct GrpcMethod<H>(pub(super) H);

impl<H: Handler<T, App>, T> Handler<T, App> for GrpcMethod<H> {
    type Future = ResponseFuture;

    fn call(self, request: Request, app: App) -> ResponseFuture {
        if request.version() != Version::HTTP_2 || !is_grpc(request.headers()) {
            let detail = "this path is a gRPC method, which needs HTTP/2 and the content type \
                          application/grpc; send JSON to the paths under /v3";
            let rejection = Problem::new(Code::UnsupportedMediaType, detail).into_response();
            return std::future::ready(rejection).boxed();
        }
        Box::pin(async move {
            if trace::is_recorded() {
                trace::annotate_request("quartet.protocol", Value::constant("etcd-grpc"));
                trace::annotate_request("rpc.system", Value::constant("grpc"));
                trace::annotate_request("rpc.system.name", Value::constant("grpc"));
                trace::annotate_request("rpc.method", request.uri().path()[1..].to_owned());
            }
            let is_lock_or_election = request.uri().path().starts_with("/v3");
            let call = app.inner.grpc_metrics.start(request.uri().path());
            let is_diverted = require_leader::is_diverted(&app, request.headers());
            let mut response = self.0.call(request, app).await;
            if is_diverted && response.extensions().get() == Some(&NO_LEADER) {
                response.extensions_mut().insert(USE_OTHER_MEMBER);
            }
            let response = with_status(response, is_lock_or_election);
            match call {
                Some(call) => call.finish_with(response),
                None => response,
            }
        })
    }
}

/// Replaces the JSON response for an error with a gRPC status.
fn with_status(mut response: Response, is_lock_or_election: bool) -> Response {
    let Some(error) = response.extensions_mut().remove::<EtcdError>() else { return response };
    // etcd implements these services with a client, which loses the code of a denial.
    let is_denial = [USER_EMPTY, INVALID_AUTH_TOKEN, PERMISSION_DENIED].contains(&error);
    let error = if is_lock_or_election && is_denial { error.as_unknown() } else { error };
    let mut status = error_response(&error);
    status.extensions_mut().extend(std::mem::take(response.extensions_mut()));
    status
}

/// Returns the trailers-only response for an error.
pub(super) fn error_response(error: &EtcdError) -> Response {
    record_status(error.code.number());
    chassis::grpc::error_response(error.code.http_status(), error.code.number(), &error.message)
}

/// Returns a successful response whose `body` consists of framed messages.
pub(super) fn success<B>(body: B) -> Response
where
    B: http_body::Body<Data = Bytes, Error: Into<axum::BoxError>> + Unpin + Send + 'static,
{
    record_status(0);
    response(Body::new(WithOkStatus { body, has_ended: false }))
}

/// Sets the status of the call on its server span. The conventions have renamed the attribute twice,
/// and backends know different names.
fn record_status(code: u8) {
    if trace::is_recorded() {
        let name = chassis::grpc::status_name(code);
        trace::annotate_request("rpc.grpc.status_code", u16::from(code));
        trace::annotate_request("rpc.response.status_code", Value::constant(name));
        trace::annotate_request("rpc.status_code", Value::constant(name));
    }
}

/// Streams framed messages. The first error, or else the end, becomes the status of the call.
pub(super) fn streaming(
    messages: impl Stream<Item = Result<Bytes, EtcdError>> + Send + 'static,
) -> Response {
    let frames = stream::unfold(Some(Box::pin(messages)), async |messages| {
        let mut messages = messages?;
        let trailers = match messages.next().await {
            Some(Ok(message)) => return Some((Frame::data(message), Some(messages))),
            Some(Err(error)) => chassis::grpc::error_trailers(error.code.number(), &error.message),
            None => ok_trailers(),
        };
        Some((Frame::trailers(trailers), None))
    });
    response(Body::new(StreamBody::new(frames.map(Ok::<_, Infallible>))))
}

fn response(body: Body) -> Response {
    let mut response = Response::new(body);
    *response.headers_mut() = HeaderMap::with_capacity(App::HEADER_CAPACITY);
    response.headers_mut().insert(header::CONTENT_TYPE, MEDIA_TYPE);
    response
}

fn ok_trailers() -> HeaderMap {
    HeaderMap::from_iter([(STATUS, HeaderValue::from_static("0"))])
}

/// A body that is followed by the status `OK`. It keeps the size hint, by which the memory budget
/// charges a response before it is sent.
struct WithOkStatus<B> {
    body: B,
    has_ended: bool,
}

impl<B: http_body::Body + Unpin> http_body::Body for WithOkStatus<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        if self.has_ended {
            return None.into();
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if frame.is_some() {
            return Poll::Ready(frame);
        }
        self.has_ended = true;
        Poll::Ready(Some(Ok(Frame::trailers(ok_trailers()))))
    }

    fn is_end_stream(&self) -> bool {
        self.has_ended
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
