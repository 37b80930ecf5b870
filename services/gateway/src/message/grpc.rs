//! What gRPC says in its own way: refusals, and failures worth another attempt.
//!
//! Its calls pass like any other request; their status travels in trailers. A call that failed before its
//! first message is answered with a header only ("Trailers-Only"), which is the one form in which it can
//! still be repeated. [The protocol](https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md).

use api::problem::Code;
use chassis::problem::Problem;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use resilience::balance::Report;
use resilience::retry::Failure;

use crate::message::body::{BoxBody, full};
use crate::message::headers::text;

const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
/// The service cannot serve now: what 503 is elsewhere.
const UNAVAILABLE: &str = "14";
/// Too much was asked of it: 429.
const EXHAUSTED: &str = "8";

/// An answer without a message that says that the service was unavailable.
pub(crate) fn failure(headers: &HeaderMap) -> Option<Failure> {
    let status = StatusCode::SERVICE_UNAVAILABLE;
    let is_unavailable = status_of(headers) == Some(UNAVAILABLE);
    is_unavailable.then_some(Failure::Status { status, retry_after: None })
}

/// What an answer without a message says about who gave it; `None` if nothing.
pub(crate) fn report(headers: &HeaderMap) -> Option<Report> {
    match status_of(headers)? {
        EXHAUSTED => Some(Report::Refused),
        // Unknown, deadline exceeded, internal, unavailable, data loss.
        "2" | "4" | "13" | UNAVAILABLE | "15" => Some(Report::Erred),
        _ => None,
    }
}

/// Whether an answer without a message says that the service did not take the call.
pub(crate) fn is_refusal(headers: &HeaderMap) -> bool {
    matches!(status_of(headers), Some(UNAVAILABLE | EXHAUSTED))
}

/// Returns true for a trailers-only response with the status `DEADLINE_EXCEEDED`.
pub(crate) fn is_timeout(headers: &HeaderMap) -> bool {
    status_of(headers) == Some("4")
}

/// The code of an answer without a message.
pub(crate) fn status_of(headers: &HeaderMap) -> Option<&str> {
    headers.get(STATUS)?.to_str().ok()
}

/// What is left of a call's time, as `grpc-timeout` says it.
pub(crate) fn timeout(left_ms: u64) -> HeaderValue {
    const MOST: u64 = 99_999_999;
    text(&match left_ms {
        ..=MOST => format!("{left_ms}m"),
        _ => format!("{}S", (left_ms / 1000).min(MOST)),
    })
}

/// A problem as gRPC's clients understand it.
pub(crate) fn refusal(problem: &Problem) -> Response<BoxBody> {
    let mut response = Response::new(full(""));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    headers.insert(STATUS, HeaderValue::from_static(status(problem.code())));
    headers.insert(MESSAGE, text(&encoded(&problem.details().detail)));
    let failure = telemetry::Failure::new(problem.code().as_str(), &problem.details().detail);
    response.extensions_mut().insert(failure);
    response.extensions_mut().insert(problem.code());
    response
}

/// The gRPC status code of a problem.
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

/// Percent-encodes what may not stand in a header.
fn encoded(message: &str) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    utf8_percent_encode(message, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_that_is_left_has_at_most_eight_digits() {
        assert_eq!((timeout(1_500), timeout(99_999_999)), (text("1500m"), text("99999999m")));
        assert_eq!((timeout(100_000_000), timeout(u64::MAX)), (text("100000S"), text("99999999S")));
    }

    #[test]
    fn a_status_in_the_header_tells_how_the_service_is() {
        let report =
            |code| report(&HeaderMap::from_iter([(STATUS, HeaderValue::from_static(code))]));
        assert_eq!((report("0"), report("5")), (None, None));
        assert_eq!((report("8"), report("13")), (Some(Report::Refused), Some(Report::Erred)));
        assert_eq!(super::report(&HeaderMap::new()), None);
    }

    #[test]
    fn a_refusal_has_a_status_and_a_readable_reason() {
        let response = refusal(&Problem::new(Code::RateLimited, "100 % used – wait"));
        assert_eq!(response.headers()[STATUS], "8");
        assert_eq!(response.headers()[MESSAGE], "100 %25 used %E2%80%93 wait");
        assert_eq!(refusal(&Problem::new(Code::NoEndpoint, "")).headers()[STATUS], "14");
    }
}
