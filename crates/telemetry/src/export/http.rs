//! The OTLP/HTTP transport.

use std::io::Write as _;
use std::time::Duration;

use bytes::Bytes;
use flate2::write::GzEncoder;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderMap, HeaderValue, StatusCode};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use prost::Message as _;
use reqwest::redirect::{Action, Attempt, Policy};
use serde_json::{Map, Value};

use super::BoxError;
use super::failure::{Cause, Failure, Outcome, Retry, with_causes};
use super::tls::TlsSettings;
use crate::settings::{Endpoint, OtlpConfig, Protocol};

/// A larger response is not an OTLP response.
const MAX_RESPONSE_BYTES: usize = 4 * 1024 * 1024;
const MAX_REDIRECTS: usize = 5;

const PROTOBUF: &str = "application/x-protobuf";
const JSON: &str = "application/json";

/// Sends requests to the configured URL with the configured headers.
#[derive(Debug)]
pub(super) struct HttpTransport {
    client: reqwest::Client,
    endpoint: Endpoint,
    headers: HeaderMap,
    is_json: bool,
    gzip: bool,
}

impl HttpTransport {
    pub(super) fn new(config: &OtlpConfig, tls: Option<TlsSettings>) -> Result<Self, BoxError> {
        let mut builder = reqwest::Client::builder()
            .no_proxy()
            .user_agent(super::USER_AGENT)
            .redirect(Policy::custom(redirect));
        if let Some(tls) = tls {
            builder = builder.use_preconfigured_tls(tls.into_http()?);
        }
        let is_json = config.protocol == Protocol::HttpJson;
        let mut headers = HeaderMap::new();
        headers
            .insert(CONTENT_TYPE, HeaderValue::from_static(if is_json { JSON } else { PROTOBUF }));
        if config.gzip {
            headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        headers.extend(config.headers.clone());
        let endpoint = config.endpoint.clone();
        Ok(Self { client: builder.build()?, endpoint, headers, is_json, gzip: config.gzip })
    }

    pub(super) async fn send(&self, request: Bytes) -> Outcome {
        // reqwest turns credentials in the URL into an `authorization` header.
        let post = self.client.post(self.endpoint.url().clone()).headers(self.headers.clone());
        let mut response = post.body(self.body(request)).send().await.map_err(network_failure)?;
        let status = response.status();
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(network_failure)? {
            if body.len() + chunk.len() > MAX_RESPONSE_BYTES {
                return Err(Failure::permanent(Cause::NotOtlp(status)));
            }
            body.extend_from_slice(&chunk);
        }
        if !status.is_success() {
            return Err(status_failure(status, response.headers()));
        }
        let content_type = response.headers().get(CONTENT_TYPE);
        let content_type = content_type.map(|value| value.to_str().unwrap_or("invalid"));
        read_confirmation(status, content_type, &body).map_err(Failure::permanent)
    }

    fn body(&self, mut request: Bytes) -> Bytes {
        if self.is_json {
            let message = ExportTraceServiceRequest::decode(request);
            let message = message.expect("this process has encoded the request");
            request = serde_json::to_vec(&message).expect("OTLP messages have a JSON form").into();
        }
        if self.gzip {
            let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::default());
            let compressed = encoder.write_all(&request).and_then(|()| encoder.finish());
            request = compressed.expect("a write to memory cannot fail").into();
        }
        request
    }
}

/// Follows only redirects that keep the body, and only within the collector's origin, because the
/// headers may hold an API key.
fn redirect(attempt: Attempt<'_>) -> Action {
    let keeps_body =
        matches!(attempt.status(), StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT);
    let same_origin = attempt.previous().iter().all(|url| url.origin() == attempt.url().origin());
    if keeps_body && same_origin && attempt.previous().len() <= MAX_REDIRECTS {
        attempt.follow()
    } else {
        attempt.stop()
    }
}

fn network_failure(error: reqwest::Error) -> Failure {
    let is_connect = error.is_connect();
    let text = with_causes(&error.without_url());
    Failure::transient(if is_connect { Cause::Unreachable(text) } else { Cause::Protocol(text) })
}

fn status_failure(status: StatusCode, headers: &HeaderMap) -> Failure {
    let retry = match status.as_u16() {
        429 | 502 | 503 | 504 => Retry::After(retry_after(headers).unwrap_or_default()),
        _ => Retry::Never,
    };
    Failure { retry, ..Failure::permanent(Cause::Status(status)) }
}

fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    match text.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => {
            let time = httpdate::parse_http_date(text).ok()?;
            time.duration_since(crate::clock::wall_clock()).ok()
        }
    }
}

/// Accepts a 2xx response only if it is an `ExportTraceServiceResponse`. A web server also responds
/// with 200, and the spans would be lost without notice.
///
/// The specification requires the request's content type. Some collectors omit it for an empty body, or
/// respond in JSON to any request, so those responses are accepted too.
fn read_confirmation(
    status: StatusCode,
    content_type: Option<&str>,
    body: &[u8],
) -> Result<ExportTracePartialSuccess, Cause> {
    let media_type = content_type.unwrap_or_default().split(';').next().unwrap_or_default();
    let media_type = media_type.trim().to_ascii_lowercase();
    let confirmation = match media_type.as_str() {
        "text/html" | "application/xhtml+xml" => return Err(Cause::Html),
        PROTOBUF | "application/protobuf" | "application/octet-stream" | JSON | ""
            if body.is_empty() =>
        {
            Some(ExportTracePartialSuccess::default())
        }
        PROTOBUF | "application/protobuf" => {
            let response = ExportTraceServiceResponse::decode(body).ok();
            response.map(|response| response.partial_success.unwrap_or_default())
        }
        // Many texts decode as a message with only unknown fields.
        _ => read_json(body)
            .or_else(|| ExportTraceServiceResponse::decode(body).ok()?.partial_success),
    };
    match confirmation {
        Some(confirmation) => Ok(confirmation),
        None if body.trim_ascii_start().starts_with(b"<") => Err(Cause::Html),
        None => Err(Cause::NotOtlp(status)),
    }
}

/// Reads the JSON form, in which a 64-bit number can be a string.
fn read_json(body: &[u8]) -> Option<ExportTracePartialSuccess> {
    let response: Map<String, Value> = serde_json::from_slice(body).ok()?;
    if response.is_empty() {
        return Some(ExportTracePartialSuccess::default());
    }
    let partial = response.get("partialSuccess").or_else(|| response.get("partial_success"))?;
    let field = |name: &str, alias: &str| partial.get(name).or_else(|| partial.get(alias));
    let rejected_spans = match field("rejectedSpans", "rejected_spans") {
        None | Some(Value::Null) => 0,
        Some(Value::String(digits)) => digits.parse().ok()?,
        Some(number) => number.as_i64()?,
    };
    let message = field("errorMessage", "error_message").and_then(Value::as_str);
    let error_message = message.unwrap_or_default().to_owned();
    Some(ExportTracePartialSuccess { rejected_spans, error_message })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rejected(content_type: Option<&str>, body: &[u8]) -> Result<i64, Cause> {
        let confirmation = read_confirmation(StatusCode::OK, content_type, body)?;
        Ok(confirmation.rejected_spans)
    }

    #[test]
    fn responses_of_collectors_are_accepted_with_their_rejected_spans() {
        for (content_type, body, expected) in [
            (Some(PROTOBUF), &b""[..], 0),
            (None, b"", 0),
            (Some(PROTOBUF), b"\x0a\x00", 0),
            (Some("Application/X-Protobuf"), b"\x0a\x02\x08\x03", 3),
            (None, b"\x0a\x02\x08\x03", 3),
            (Some("text/plain; charset=utf-8"), b"{}", 0),
            (Some(JSON), br#"{"partialSuccess":{}}"#, 0),
            (Some(JSON), br#"{"partialSuccess":null}"#, 0),
            (Some(JSON), br#"{"partialSuccess":{"rejectedSpans":"2"},"later":1}"#, 2),
            (Some(JSON), br#"{"partial_success":{"rejected_spans":2}}"#, 2),
        ] {
            assert_eq!(rejected(content_type, body).ok(), Some(expected), "{body:?}");
        }
    }

    #[test]
    fn responses_of_other_servers_are_rejected() {
        for (content_type, body) in [
            (Some("text/html; charset=utf-8"), &b"<!doctype html>"[..]),
            (Some("text/html"), b""),
            (None, b"\n<html>"),
            (Some(PROTOBUF), b"<html>"),
        ] {
            assert!(matches!(rejected(content_type, body), Err(Cause::Html)), "{body:?}");
        }
        for (content_type, body) in [
            (Some("text/plain"), &b"ok"[..]),
            (Some("text/plain"), b""),
            (None, b"hi"),
            (Some("application/grpc"), b""),
            (Some(PROTOBUF), b"OK"),
            (Some(JSON), br#"{"status":"ok"}"#),
            (Some(JSON), b"[]"),
            (Some(JSON), br#"{"partialSuccess":{"rejectedSpans":"many"}}"#),
        ] {
            assert!(matches!(rejected(content_type, body), Err(Cause::NotOtlp(_))), "{body:?}");
        }
    }
}
