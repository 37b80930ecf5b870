//! gRPC status handling: classifies upstream failures and encodes local replies.
//!
//! gRPC calls are proxied like any other request, with their status in the trailers. A call that
//! fails before its first message gets a trailers-only response, which is the only case in which it
//! can still be retried. See [the
//! protocol](https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md).

use std::error::Error;

use api::problem::Code;
use chassis::grpc::{MEDIA_TYPE, status as status_of};
use chassis::problem::Problem;
use h2::Reason;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use resilience::balance::Report;
use resilience::retry::Failure;

use crate::message::body::{BoxBody, ResetWithoutError, full};
use crate::message::headers::text;

pub(crate) const CANCELLED: u8 = 1;
pub(crate) const UNKNOWN: u8 = 2;
const INVALID_ARGUMENT: u8 = 3;
pub(crate) const DEADLINE_EXCEEDED: u8 = 4;
const PERMISSION_DENIED: u8 = 7;
const RESOURCE_EXHAUSTED: u8 = 8;
const UNIMPLEMENTED: u8 = 12;
const INTERNAL: u8 = 13;
pub(crate) const UNAVAILABLE: u8 = 14;
const DATA_LOSS: u8 = 15;
const UNAUTHENTICATED: u8 = 16;

/// The member of a problem that has the error code with which the upstream reset the HTTP/2 stream.
pub(crate) const RESET_CODE: &str = "http2_error_code";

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
        RESOURCE_EXHAUSTED => Some(Report::Refused),
        UNKNOWN | DEADLINE_EXCEEDED | INTERNAL | UNAVAILABLE | DATA_LOSS => Some(Report::Erred),
        _ => None,
    }
}

/// Returns true for a trailers-only response with which the upstream shed the call.
pub(crate) fn is_shed(headers: &HeaderMap) -> bool {
    matches!(status_of(headers), Some(UNAVAILABLE | RESOURCE_EXHAUSTED))
}

/// Returns true for a trailers-only response with the status `DEADLINE_EXCEEDED`.
pub(crate) fn is_timeout(headers: &HeaderMap) -> bool {
    status_of(headers) == Some(DEADLINE_EXCEEDED)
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
    let code = of_problem(problem);
    *response.headers_mut() = chassis::grpc::error_trailers(code, &problem.details().detail);
    response.headers_mut().insert(CONTENT_TYPE, MEDIA_TYPE);
    let failure = telemetry::Failure::new(problem.code().as_str(), &problem.details().detail);
    response.extensions_mut().insert(failure);
    response.extensions_mut().insert(problem.code());
    response
}

/// Returns the status of a call that ends with a local reply.
pub(crate) fn of_problem(problem: &Problem) -> u8 {
    let reset = problem.details().extensions.get(RESET_CODE).and_then(serde_json::Value::as_u64);
    if let Some(reason) = reset.and_then(|reason| u32::try_from(reason).ok()) {
        return of_reset(reason.into());
    }
    match problem.code() {
        Code::DeadlineExceeded | Code::UpstreamTimeout | Code::RequestTimeout => DEADLINE_EXCEEDED,
        Code::Forbidden => PERMISSION_DENIED,
        Code::RateLimited | Code::TooLarge => RESOURCE_EXHAUSTED,
        Code::RouteNotFound | Code::NotFound => UNIMPLEMENTED,
        Code::Unauthenticated => UNAUTHENTICATED,
        code if code.status() < 500 => INVALID_ARGUMENT,
        _ => UNAVAILABLE,
    }
}

/// Returns the status that a client derives from a response that is not gRPC.
pub(crate) fn of_http_status(status: StatusCode) -> u8 {
    match status.as_u16() {
        400 => INTERNAL,
        401 => UNAUTHENTICATED,
        403 => PERMISSION_DENIED,
        404 => UNIMPLEMENTED,
        429 | 502..=504 => UNAVAILABLE,
        _ => UNKNOWN,
    }
}

/// Returns the status that a client would report if its own stream failed with `error`.
pub(crate) fn of_stream_error(error: &(dyn Error + 'static)) -> u8 {
    reset_reason(error).map_or(UNAVAILABLE, of_reset)
}

/// Returns the error code if `error` is caused by an upstream that reset the stream.
pub(crate) fn reset_reason(error: &(dyn Error + 'static)) -> Option<Reason> {
    std::iter::successors(Some(error), |&error| error.source()).find_map(|cause| {
        if cause.is::<ResetWithoutError>() {
            return Some(Reason::NO_ERROR);
        }
        cause
            .downcast_ref::<h2::Error>()
            .filter(|h2_error| h2_error.is_reset() && h2_error.is_remote())?
            .reason()
    })
}

/// The mapping of `RST_STREAM` codes that the gRPC protocol specifies.
fn of_reset(reason: Reason) -> u8 {
    match reason {
        Reason::REFUSED_STREAM => UNAVAILABLE,
        Reason::CANCEL => CANCELLED,
        Reason::ENHANCE_YOUR_CALM => RESOURCE_EXHAUSTED,
        Reason::INADEQUATE_SECURITY => PERMISSION_DENIED,
        _ => INTERNAL,
    }
}

#[cfg(test)]
mod tests {
    use chassis::grpc::STATUS;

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
