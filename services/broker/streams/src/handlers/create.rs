//! `PUT /streams/{path}`: creates a stream.

use std::sync::Arc;

use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use broker_core::Broker;
use broker_core::error::LogError;
use broker_core::handlers::base_url;
use broker_core::handlers::params::BinaryPayload;
use chassis::extract::{Body, Path};
use http::StatusCode;
use http::header::{CONTENT_TYPE, LOCATION};
use http::request::Parts;
use messaging::stream::{Lifetime, StreamCommand, StreamConfig, StreamDone};

use super::failure::Failure;
use super::json;
use super::params::StreamParam;
use super::{offset_headers, request, text};

/// The default content type.
const BYTES: &str = "application/octet-stream";

/// Create a stream
///
/// The `Content-Type` header sets the stream's content type, and the body, if any, is its initial
/// content. With `application/json`, the stream is a sequence of JSON messages.
#[utoipa::path(put, path = super::STREAM, tag = "streams",
    params(StreamParam,
        ("stream-ttl" = Option<u64>, Header, description = "Deletes the stream after this number \
            of seconds without a read or write."),
        ("stream-expires-at" = Option<String>, Header,
            description = "Deletes the stream at this RFC 3339 time. Excludes `Stream-TTL`."),
        ("stream-closed" = Option<bool>, Header,
            description = "If true, creates the stream closed.")),
    request_body(content(
        (String = "text/plain", example = "hello"),
        (inline(BinaryPayload) = "application/octet-stream"))),
    responses(
        (status = 201, description = "The stream was created. Headers: `Location`, `Content-Type`, \
            `Stream-Next-Offset`."),
        (status = 200,
            description = "A stream with the same content type, lifetime and closed state exists."),
        (status = 400, description = "A header, parameter or JSON body is invalid."),
        (status = 409, description = "A stream with different settings exists."),
        (status = 501, description = "Forks and subscriptions are not supported.")))]
pub(super) async fn create(
    State(broker): State<Arc<Broker>>,
    Path(path): Path<String>,
    parts: Parts,
    Body(body): Body,
) -> Result<Response, Failure> {
    let Parts { headers, uri, extensions, .. } = &parts;
    let path = request::path(&path)?;
    broker_core::trace::stream_request("create", path.as_str());
    request::reject_fork(headers)?;
    let content_type = request::content_type(headers)?.unwrap_or_else(|| BYTES.to_owned());
    let lifetime = match request::lifetime(headers)? {
        Lifetime::Until(end) => Lifetime::Until(broker.node.skew().to_service(end)),
        relative => relative,
    };
    let config = StreamConfig { content_type: content_type.clone(), lifetime };
    let content = if config.is_json() && !body.is_empty() {
        json::messages(&body).map_err(request::invalid)?.into()
    } else {
        body
    };
    let closed = request::closes(headers);
    let command = StreamCommand::Create { path, config, closed };
    let result = broker.streams.create_stream(command, &content).await?;
    let (status, content_type, tail) = match result {
        StreamDone::Created { tail } => (StatusCode::CREATED, content_type, tail),
        StreamDone::Exists { content_type, tail } => (StatusCode::OK, content_type, tail),
        _ => return Err(LogError::UnexpectedReply.into()),
    };
    let mut response_headers = offset_headers(tail, closed);
    response_headers.insert(CONTENT_TYPE, text(&content_type));
    if status == StatusCode::CREATED {
        let base = base_url(&broker, uri, headers, extensions);
        response_headers.insert(LOCATION, text(&format!("{base}{}", uri.path())));
    }
    Ok((status, response_headers).into_response())
}
