//! `POST /streams/{path}`: appends to a stream or closes it.

use std::sync::Arc;

use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use broker_core::Broker;
use broker_core::error::LogError;
use broker_core::handlers::params::{BinaryPayload, JsonPayload, RetryKeyHeader};
use broker_core::handlers::retry_key::RetryKey;
use broker_core::idempotency::to_json;
use bytes::Bytes;
use chassis::extract::{Body, Path};
use http::{HeaderMap, HeaderValue, StatusCode};
use messaging::stream::{StreamCommand, StreamDone, media_type};

use super::failure::Failure;
use super::json;
use super::params::StreamParam;
use super::{PRODUCER_EPOCH, PRODUCER_SEQ, SEQ, offset_headers, request};

/// Append to a stream
///
/// Appends the body, closes the stream, or does both atomically. In a JSON stream, each element of
/// an array becomes one message. With the producer headers or an `Idempotency-Key`, retries are
/// deduplicated.
#[utoipa::path(post, path = super::STREAM, tag = "streams",
    params(StreamParam, RetryKeyHeader,
        ("stream-seq" = Option<String>, Header, description = "Writer sequence. It must be \
            lexicographically greater than the previous one."),
        ("stream-closed" = Option<bool>, Header,
            description = "If true, closes the stream after this append."),
        ("producer-id" = Option<String>, Header, description = "Id of an idempotent producer. \
            Requires `Producer-Epoch` and `Producer-Seq`."),
        ("producer-epoch" = Option<u64>, Header,
            description = "Producer epoch. A higher epoch fences all lower ones."),
        ("producer-seq" = Option<u64>, Header,
            description = "Sequence number of this request in its epoch, starting at 0.")),
    request_body(content(
        (String = "text/plain", example = "hello"),
        (JsonPayload = "application/json"),
        (inline(BinaryPayload) = "application/octet-stream"))),
    responses(
        (status = 204, description = "Appended, closed or a duplicate. Headers: \
            `Stream-Next-Offset`, `Stream-Closed`."),
        (status = 200, description = "Appended for an idempotent producer. Headers: \
            `Producer-Epoch`, `Producer-Seq`."),
        (status = 400, description = "A header, parameter or JSON body is invalid."),
        (status = 403, description = "The producer is fenced by a newer epoch."),
        (status = 404, description = "The stream does not exist."),
        (status = 409, description = "The stream is closed, or the content type or sequence number \
            does not match.")))]
pub(super) async fn append(
    State(broker): State<Arc<Broker>>,
    Path(path): Path<String>,
    headers: HeaderMap,
    RetryKey(key): RetryKey,
    Body(body): Body,
) -> Result<Response, Failure> {
    let path = request::path(&path)?;
    broker_core::trace::stream_request("append", path.as_str());
    let close = request::closes(&headers);
    let producer = request::producer(&headers)?;
    let seq = request::value(&headers, &SEQ)?.map(str::to_owned);
    let (content_type, content) = content(&headers, body, close)?;
    let epoch_and_seq = producer.as_ref().map(|producer| (producer.epoch, producer.seq));
    let command = StreamCommand::Append { path: path.clone(), content_type, seq, producer, close };
    let keyed = key.map(|key| key.with_content(&[&to_json(&command), &content]));
    let id = broker.idempotency.command_id(keyed).await?;
    let result = broker.streams.change_stream(&path, &command, &content, id).await?;
    let (tail, closed, highest_seq) = match result {
        StreamDone::Appended { tail, closed } => (tail, closed, None),
        StreamDone::Repeated { tail, closed, seq } => (tail, closed, Some(seq)),
        _ => return Err(LogError::UnexpectedReply.into()),
    };
    // The status tells an idempotent producer whether its data was new or a duplicate.
    let is_duplicate = highest_seq.is_some();
    let status = if epoch_and_seq.is_some() && !content.is_empty() && !is_duplicate {
        StatusCode::OK
    } else {
        StatusCode::NO_CONTENT
    };
    let mut response_headers = offset_headers(tail, closed);
    if let Some((epoch, seq)) = epoch_and_seq {
        response_headers.insert(PRODUCER_EPOCH, HeaderValue::from(epoch));
        response_headers.insert(PRODUCER_SEQ, HeaderValue::from(highest_seq.unwrap_or(seq)));
    }
    Ok((status, response_headers).into_response())
}

/// Returns the content type and the bytes to append. Both are empty if the request only closes the
/// stream.
fn content(
    headers: &HeaderMap,
    body: Bytes,
    close: bool,
) -> Result<(Option<String>, Bytes), Failure> {
    if body.is_empty() {
        let detail = "an append requires a body; to close the stream without one, send \
            `Stream-Closed: true`";
        return if close { Ok((None, body)) } else { Err(request::invalid(detail)) };
    }
    let content_type = request::content_type(headers)?;
    let content_type =
        content_type.ok_or_else(|| request::invalid("an append requires a Content-Type header"))?;
    if !media_type(&content_type).eq_ignore_ascii_case("application/json") {
        return Ok((Some(content_type), body));
    }
    let messages = json::messages(&body).map_err(request::invalid)?;
    if messages.is_empty() {
        return Err(request::invalid("the JSON array is empty; append at least one message"));
    }
    Ok((Some(content_type), messages.into()))
}
