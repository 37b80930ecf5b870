//! Decodes requests and encodes responses and streams, as etcd's gRPC gateway does.

use std::borrow::Cow;
use std::convert::Infallible;
use std::marker::PhantomData;
use std::time::Duration;

use api::etcd::{Header, Int, Streamed, Uint};
use axum::body::Body;
use axum::extract::{FromRequest, Request};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use chassis::sse::Endless;
use futures_util::{Stream, StreamExt as _, stream};
use serde::Serialize;
use serde::de::DeserializeOwned;
use telemetry::trace;

use super::super::App;
use super::super::json_body::JsonBody;
use super::super::object_limit::has_too_many_objects;
use super::cors;
use super::error::{self, EtcdError};
use crate::limits::encoded_bytes;
use crate::store::Revision;

/// Extracts the request message. An empty body is the default message, and anything after the first
/// JSON document is ignored.
pub(super) struct Message<T>(pub(super) T);

impl<T: DeserializeOwned + Default> FromRequest<App> for Message<T> {
    type Rejection = EtcdError;

    async fn from_request(request: Request, app: &App) -> Result<Self, EtcdError> {
        let body = super::request_body::read(request, app).await?;
        if body.len() > encoded_bytes(app.max_request_bytes()) {
            return Err(error::TOO_LARGE);
        }
        if has_too_many_objects(&body) {
            return Err(error::TOO_MANY_OPS);
        }
        first_document(&body).map(Self)
    }
}

fn first_document<T: DeserializeOwned + Default>(body: &[u8]) -> Result<T, EtcdError> {
    let body = chassis::extract::strip_bom(body);
    let mut documents = serde_json::Deserializer::from_slice(body).into_iter::<T>();
    let first = documents.next().unwrap_or_else(|| Ok(T::default()));
    first.map_err(|error| EtcdError::invalid_json::<T>(body, &error))
}

/// Initial buffer size, which is enough for most responses.
const BODY_CAPACITY: usize = 1024;

/// The response of a unary call.
pub(super) struct Reply<T>(pub(super) T);

impl<T: Serialize> IntoResponse for Reply<T> {
    fn into_response(self) -> Response {
        let mut body = Vec::with_capacity(BODY_CAPACITY);
        match serde_json::to_writer(&mut body, &self.0) {
            Ok(()) => success(body.into()),
            Err(error) => EtcdError::internal(&error).into_response(),
        }
    }
}

/// A response of type `T` that is streamed if it is large.
pub(super) struct LargeReply<T>(Response, PhantomData<fn() -> T>);

impl<T: Serialize> LargeReply<T> {
    pub(super) fn small(message: T) -> Self {
        Self(Reply(message).into_response(), PhantomData)
    }

    /// See [`JsonBody::into_body`].
    pub(super) fn streamed(app: &App, revision: Revision, body: JsonBody) -> Self {
        Self(success(body.into_body(app, revision)), PhantomData)
    }
}

impl<T> IntoResponse for LargeReply<T> {
    fn into_response(self) -> Response {
        self.0
    }
}

impl IntoResponse for EtcdError {
    fn into_response(self) -> Response {
        let mut response = Response::new(Body::from(self.unary()));
        *response.status_mut() =
            StatusCode::from_u16(self.code.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        response.headers_mut().insert(header::CONTENT_TYPE, JSON);
        if response.status() == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        if trace::is_recorded() {
            // etcd's fixed messages identify the error. The others may quote the request.
            if let Cow::Borrowed(message) = self.message {
                trace::annotate_request("quartet.etcd.error", message);
            }
            let failure = telemetry::Failure::new(format!("{:?}", self.code), self.message);
            response.extensions_mut().insert(failure);
        }
        cors::open(response)
    }
}

const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// The header in which etcd's gateway reports the content type of its gRPC backend.
const GRPC_CONTENT_TYPE: (HeaderName, HeaderValue) = (
    HeaderName::from_static("grpc-metadata-content-type"),
    HeaderValue::from_static("application/grpc"),
);

pub(super) fn success(body: Body) -> Response {
    let mut response = Response::new(body);
    let mut headers = HeaderMap::with_capacity(App::HEADER_CAPACITY);
    headers.insert(header::CONTENT_TYPE, JSON);
    headers.insert(GRPC_CONTENT_TYPE.0, GRPC_CONTENT_TYPE.1);
    *response.headers_mut() = headers;
    cors::open(response)
}

/// An idle stream sends a space at this interval. JSON parsers skip it, it keeps proxies from
/// closing the stream, and it detects a disconnected client.
const KEEP_ALIVE_INTERVAL: Duration = chassis::sse::KEEP_ALIVE;

/// Like [`live`], for a stream that stays open until the client closes it.
pub(super) fn endless(messages: impl Stream<Item = Bytes> + Send + 'static) -> Response {
    let mut response = live(messages);
    response.extensions_mut().insert(Endless);
    response
}

/// Streams messages as they are produced.
pub(super) fn live(messages: impl Stream<Item = Bytes> + Send + 'static) -> Response {
    success(Body::from_stream(with_keep_alive(messages, KEEP_ALIVE_INTERVAL)))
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

/// Encodes one stream message as one line, to be sent as one chunk.
pub(super) fn chunk<T: Serialize>(result: T) -> Bytes {
    let mut line =
        serde_json::to_vec(&Streamed { result }).expect("serializing a message cannot fail");
    line.push(b'\n');
    line.into()
}

impl App {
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
    use futures_util::StreamExt as _;

    use super::*;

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
