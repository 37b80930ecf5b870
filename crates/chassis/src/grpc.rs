//! gRPC statuses and metadata, for services that serve or proxy gRPC.
//!
//! gRPC sends every error with HTTP status 200. Within the middleware, an error keeps the equivalent
//! HTTP status, so that metrics, traces, the audit log and the limit on failed logins treat both
//! protocols alike. The outermost layer then replaces it. See [the
//! protocol](https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md).

use axum::response::Response;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use crate::header_lookup::find_header;
use crate::limit_overrides::is_grpc;

/// The content type of requests and responses.
pub const MEDIA_TYPE: HeaderValue = HeaderValue::from_static("application/grpc");
/// The trailer with the status code.
pub const STATUS: HeaderName = HeaderName::from_static("grpc-status");
/// The trailer with the percent-encoded error message.
pub const MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
/// The metadata in which etcd's clients send their token.
pub(crate) const TOKEN: HeaderName = HeaderName::from_static("token");

/// Response extension: the HTTP status is only the equivalent of the gRPC status.
#[derive(Clone, Copy, Debug)]
struct EquivalentStatus;

/// The names of the status codes, by number.
const STATUS_NAMES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];
const UNKNOWN: u8 = 2;

/// Returns the status in headers or trailers. As in gRPC's clients, an invalid one is `UNKNOWN`.
#[must_use]
pub fn status(headers: &HeaderMap) -> Option<u8> {
    let value = find_header(headers, "grpc-status")?;
    let number = value.to_str().ok().and_then(|text| text.parse().ok());
    Some(number.filter(|number| usize::from(*number) < STATUS_NAMES.len()).unwrap_or(UNKNOWN))
}

/// Returns the name of a status, such as `UNAVAILABLE`.
#[must_use]
pub fn status_name(status: u8) -> &'static str {
    STATUS_NAMES.get(usize::from(status)).unwrap_or(&STATUS_NAMES[usize::from(UNKNOWN)])
}

/// Returns true for a status that fails a server span, by the OpenTelemetry conventions.
#[must_use]
pub const fn is_server_error(status: u8) -> bool {
    matches!(status, UNKNOWN | 4 | 12..=15)
}

/// Returns the trailers of a call that failed with `code`.
#[must_use]
pub fn error_trailers(code: u8, message: &str) -> HeaderMap {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    let message = utf8_percent_encode(message.trim(), ESCAPED).to_string();
    let message = HeaderValue::try_from(message).expect("percent-encoded text is a header value");
    HeaderMap::from_iter([(STATUS, u16::from(code).into()), (MESSAGE, message)])
}

/// Returns the trailers-only response of a call that failed with `code`.
#[must_use]
pub fn error_response(equivalent: StatusCode, code: u8, message: &str) -> Response {
    let mut response = Response::default();
    *response.status_mut() = equivalent;
    *response.headers_mut() = error_trailers(code, message);
    response.headers_mut().insert(CONTENT_TYPE, MEDIA_TYPE);
    response.extensions_mut().insert(EquivalentStatus);
    response
}

/// Gives an [`error_response`] the status 200 with which it is sent.
pub(crate) fn finish(response: &mut Response) {
    if response.status() != StatusCode::OK
        && response.extensions().get::<EquivalentStatus>().is_some()
    {
        *response.status_mut() = StatusCode::OK;
    }
}

/// Returns the `token` metadata of a gRPC request. It takes precedence over `authorization`.
#[must_use]
pub fn token(headers: &HeaderMap) -> Option<&HeaderValue> {
    headers.get(TOKEN).filter(|token| !token.is_empty() && is_grpc(headers))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_keeps_equivalent_status_until_it_is_finished() {
        let mut response = error_response(StatusCode::TOO_MANY_REQUESTS, 8, "100 % used –\nwait");
        assert_eq!(response.headers()[STATUS], "8");
        assert_eq!(response.headers()[MESSAGE], "100 %25 used %E2%80%93%0Await");
        assert_eq!(response.status(), 429);
        finish(&mut response);
        assert_eq!(response.status(), 200);
    }

    #[test]
    fn token_header_of_other_requests_is_ignored() {
        let mut headers = HeaderMap::from_iter([(TOKEN, HeaderValue::from_static("secret"))]);
        assert_eq!(token(&headers), None);
        headers.insert(CONTENT_TYPE, MEDIA_TYPE);
        assert_eq!(token(&headers).unwrap(), "secret");
    }
}
