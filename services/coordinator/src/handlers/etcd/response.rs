//! Encodes responses and streams in the protocol of the request.

use std::borrow::Cow;
use std::convert::Infallible;
use std::marker::PhantomData;
use std::time::Duration;

use api::etcd::{Header, Int, Streamed, Uint, protobuf};
use axum::body::Body;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use chassis::sse::Endless;
use futures_util::{Stream, StreamExt as _, stream};
use http_body_util::Full;
use serde::Serialize;
use telemetry::trace;

use super::super::App;
use super::super::json_body::JsonBody;
use super::grpc::body::ProtobufBody;
use super::grpc::{self, frame};
use super::protocol::Protocol;
use super::{EtcdError, cors, require_leader};
use crate::store::Revision;

/// Initial buffer size, which is enough for the responses to most writes.
const BODY_CAPACITY: usize = 256;

/// The encoded response of a unary call whose message is a `T`.
pub(super) struct Reply<T>(Response, PhantomData<fn() -> T>);

impl<T> Reply<T> {
    /// A JSON response that is streamed if it is large. See [`JsonBody::into_body`].
    pub(super) fn json(app: &App, revision: Revision, body: JsonBody) -> Self {
        Self(success(body.into_body(app, revision)), PhantomData)
    }

    /// A gRPC response that is streamed if it is large.
    pub(super) fn grpc(app: &App, revision: Revision, body: ProtobufBody) -> Self {
        Self(grpc::success(body.framed().into_body(app, revision)), PhantomData)
    }
}

impl<T> IntoResponse for Reply<T> {
    fn into_response(self) -> Response {
        self.0
    }
}

/// The JSON form of the error. [`grpc::GrpcMethod`] replaces it, using the error in the extensions.
impl IntoResponse for EtcdError {
    fn into_response(self) -> Response {
        let mut response = Response::new(Body::from(self.unary()));
        *response.status_mut() = self.code.http_status();
        response.headers_mut().insert(header::CONTENT_TYPE, JSON);
        if response.status() == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        if trace::is_recorded() {
            // etcd's fixed messages identify the error. The others may quote the request.
            if let Cow::Borrowed(message) = self.message {
                trace::annotate_request("quartet.etcd.error", message);
            }
            let failure = telemetry::Failure::new(format!("{:?}", self.code), &*self.message);
            response.extensions_mut().insert(failure);
        }
        response.extensions_mut().insert(self);
        cors::open(response)
    }
}

const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// The header in which etcd's gateway reports the content type of its gRPC backend.
const GRPC_CONTENT_TYPE: HeaderName = HeaderName::from_static("grpc-metadata-content-type");
const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");

pub(super) fn success(body: Body) -> Response {
    let mut response = Response::new(body);
    let mut headers = HeaderMap::with_capacity(App::HEADER_CAPACITY);
    headers.insert(header::CONTENT_TYPE, JSON);
    headers.insert(GRPC_CONTENT_TYPE, GRPC);
    *response.headers_mut() = headers;
    cors::open(response)
}

/// An idle JSON stream sends a space at this interval. JSON parsers skip it, it keeps proxies from
/// closing the stream, and it detects a disconnected client.
const KEEP_ALIVE_INTERVAL: Duration = chassis::sse::KEEP_ALIVE;

/// Streams JSON messages as they are produced. An error is the last message.
fn json_stream(
    messages: impl Stream<Item = Result<Bytes, EtcdError>> + Send + 'static,
) -> Response {
    let lines = stream::unfold(Some(Box::pin(messages)), async |messages| {
        let mut messages = messages?;
        Some(match messages.next().await? {
            Ok(line) => (line, Some(messages)),
            Err(error) => (error.streamed().into(), None),
        })
    });
    success(Body::from_stream(with_keep_alive(lines, KEEP_ALIVE_INTERVAL)))
}

fn with_keep_alive(
    messages: impl Stream<Item = Bytes> + Send + 'static,
    interval: Duration,
) -> impl Stream<Item = Result<Bytes, Infallible>> + Send + 'static {
    stream::unfold(Box::pin(messages), move |mut messages| async move {
        let message = match tokio::time::timeout(interval, messages.next()).await {
            Ok(message) => message?,
            Err(_elapsed) => Bytes::from_static(b" "),
        };
        Some((Ok(message), messages))
    })
}

pub(super) const METHOD_NOT_ALLOWED: &str = "Method Not Allowed\n";
pub(super) const NOT_FOUND: &str = "Not Found\n";

pub(super) fn text(status: StatusCode, text: &'static str) -> Response {
    cors::open((status, [("x-content-type-options", "nosniff")], text).into_response())
}

/// Encodes one JSON stream message as one line, to be sent as one chunk.
pub(super) fn json_line<T: Serialize>(result: T) -> Bytes {
    let mut line =
        serde_json::to_vec(&Streamed { result }).expect("serializing a message cannot fail");
    line.push(b'\n');
    line.into()
}

impl App {
    /// Encodes the response of a unary call.
    pub(super) fn reply<T: Serialize + protobuf::Message>(&self, message: T) -> Reply<T> {
        let response = match self.protocol {
            Protocol::Grpc => grpc::success(Full::new(frame::encode(&message))),
            Protocol::Json => {
                let mut body = Vec::with_capacity(BODY_CAPACITY);
                serde_json::to_writer(&mut body, &message)
                    .expect("serializing a message cannot fail");
                success(body.into())
            }
        };
        Reply(response, PhantomData)
    }

    /// Encodes one message of a response stream.
    pub(super) fn stream_message(&self, message: &(impl Serialize + protobuf::Message)) -> Bytes {
        match self.protocol {
            Protocol::Json => json_line(message),
            Protocol::Grpc => frame::encode(message),
        }
    }

    /// Streams encoded messages as they are produced, until their end or the first error.
    pub(super) fn stream(
        &self,
        messages: impl Stream<Item = Result<Bytes, EtcdError>> + Send + 'static,
    ) -> Response {
        let messages = require_leader::guard(self, messages);
        match self.protocol {
            Protocol::Json => json_stream(messages),
            Protocol::Grpc => grpc::streaming(messages),
        }
    }

    /// Like [`stream`](Self::stream), for a stream that stays open until the client closes it. It
    /// counts against `limits.max_waiting`.
    pub(super) fn endless_stream(
        &self,
        messages: impl Stream<Item = Result<Bytes, EtcdError>> + Send + 'static,
    ) -> Response {
        let mut response = self.stream(messages);
        response.extensions_mut().insert(Endless);
        response
    }

    pub(super) fn header(&self, revision: Revision) -> Header {
        Header {
            cluster_id: Uint(self.coordinator().cluster_id()),
            member_id: Uint(self.member_id()),
            revision: Int(revision.0.cast_signed()),
            raft_term: Uint(self.coordinator().term()),
        }
    }

    /// Returns a header with the local revision, for a change that this node has just applied.
    /// Unlike a linearizable read, this cannot fail.
    pub(super) async fn header_now(&self) -> Header {
        self.header(self.coordinator().recent().await.revision())
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::limits::encoded_bytes;

    #[tokio::test]
    async fn idle_stream_sends_keep_alive_spaces() {
        let messages = stream::iter([Bytes::from_static(b"{}\n")]).chain(stream::pending());
        let mut body = Box::pin(with_keep_alive(messages, Duration::from_millis(1)));
        for expected in ["{}\n", " ", " "] {
            let Ok(message) = body.next().await.unwrap();
            assert_eq!(message, expected);
        }
    }

    #[test]
    fn encoded_bytes_covers_base64_of_limit() {
        let max: usize = 1536 << 10;
        assert!(max.div_ceil(3) * 4 + 1000 < encoded_bytes(max));
    }
}
