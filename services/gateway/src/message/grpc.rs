//! gRPC status handling: classifies upstream failures and encodes local replies.
//!
//! gRPC calls are proxied like any other request, with their status in the trailers. A call that
//! fails before its first message gets a trailers-only response, which is the only case in which it
//! can still be retried. See [the
//! protocol](https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md).

use api::problem::Code;
use chassis::grpc::{MEDIA_TYPE, STATUS};
use chassis::problem::Problem;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use resilience::balance::Report;
use resilience::retry::Failure;

use crate::message::body::{BoxBody, full};
use crate::message::headers::text;

/// The equivalent of HTTP 503.
const UNAVAILABLE: &str = "14";
/// `RESOURCE_EXHAUSTED`, the equivalent of HTTP 429.
const EXHAUSTED: &str = "8";

/// Returns a retriable failure for a trailers-only response with the status `UNAVAILABLE`.
pub(crate) fn failure(headers: &HeaderMap) -> Option<Failure> {
    let status = StatusCode::SERVICE_UNAVAILABLE;
    let is_unavailable = status_of(headers) == Some(UNAVAILABLE);
    is_unavailable.then_some(Failure::Status { status, retry_after: None })
}

/// Returns the load balancer report for a trailers-only response, or `None` if its status is not a
/// health signal.
pub(crate) fn report(headers: &HeaderMap) -> Option<Report> {
    match status_of(headers)? {
        EXHAUSTED => Some(Report::Refused),
        // Unknown, deadline exceeded, internal, unavailable, data loss.
        "2" | "4" | "13" | UNAVAILABLE | "15" => Some(Report::Erred),
        _ => None,
    }
}

/// Returns true for a trailers-only response with which the upstream shed the call.
pub(crate) fn is_shed(headers: &HeaderMap) -> bool {
    matches!(status_of(headers), Some(UNAVAILABLE | EXHAUSTED))
}

/// Returns true for a trailers-only response with the status `DEADLINE_EXCEEDED`.
pub(crate) fn is_timeout(headers: &HeaderMap) -> bool {
    status_of(headers) == Some("4")
}

/// Returns the `grpc-status` in headers or trailers.
pub(crate) fn status_of(headers: &HeaderMap) -> Option<&str> {
    headers.get(STATUS)?.to_str().ok()
}

/// Formats the remaining time as a `grpc-timeout` value, which has at most 8 digits.
pub(crate) fn timeout(remaining_ms: u64) -> HeaderValue {
    const MAX_VALUE: u64 = 99_999_999;
    text(&match remaining_ms {
        ..=MAX_VALUE => format!("{remaining_ms}m"),
        _ => format!("{}S", (remaining_ms / 1000).min(MAX_VALUE)),
    })
}

/// Encodes a problem as a trailers-only gRPC response.
pub(crate) fn local_reply(problem: &Problem) -> Response<BoxBody> {
    let mut response = Response::new(full(""));
    let code = status(problem.code()).parse().expect("a status code is a small number");
    *response.headers_mut() = chassis::grpc::error_trailers(code, &problem.details().detail);
    response.headers_mut().insert(CONTENT_TYPE, MEDIA_TYPE);
    let failure = telemetry::Failure::new(problem.code().as_str(), &problem.details().detail);
    response.extensions_mut().insert(failure);
    response.extensions_mut().insert(problem.code());
    response
}

/// Returns the gRPC status code for a problem code.
pub(crate) fn status(code: Code) -> &'static str {
    match code {
        Code::DeadlineExceeded | Code::UpstreamTimeout | Code::RequestTimeout => "4",
        Code::Forbidden => "7",
        Code::RateLimited => EXHAUSTED,
        Code::Indeterminate => "2",
        Code::RouteNotFound | Code::NotFound => "12",
        Code::Unauthenticated => "16",
        _ if code.status() < 500 => "3",
        _ => UNAVAILABLE,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_has_at_most_eight_digits() {
        assert_eq!((timeout(1_500), timeout(99_999_999)), (text("1500m"), text("99999999m")));
        assert_eq!((timeout(100_000_000), timeout(u64::MAX)), (text("100000S"), text("99999999S")));
    }

    #[test]
    fn trailers_only_status_maps_to_balancer_report() {
        let report =
            |code| report(&HeaderMap::from_iter([(STATUS, HeaderValue::from_static(code))]));
        assert_eq!((report("0"), report("5")), (None, None));
        assert_eq!((report("8"), report("13")), (Some(Report::Refused), Some(Report::Erred)));
        assert_eq!(super::report(&HeaderMap::new()), None);
    }

    #[test]
    fn local_reply_has_status_and_encoded_message() {
        let response = local_reply(&Problem::new(Code::RateLimited, "100 % used – wait"));
        assert_eq!(response.headers()[STATUS], "8");
        assert_eq!(response.headers()[chassis::grpc::MESSAGE], "100 %25 used %E2%80%93 wait");
        assert_eq!(local_reply(&Problem::new(Code::NoEndpoint, "")).headers()[STATUS], "14");
    }
}
