//! Records an upstream's error response on the attempt's span, and passes its cause to the server span.

use std::future::poll_fn;
use std::time::Duration;

use api::headers::PROBLEM_JSON;
use api::problem::{Code, ProblemDetails};
use http::header::CONTENT_TYPE;
use http::{Response, StatusCode};
use http_body::Body as _;
use hyper::body::Incoming;
use telemetry::trace::PROBLEM_CODE;

use crate::call::response_body::{Exchange, Peeked};
use crate::message::error_cause;
use crate::routing::table::SERVICES;
use crate::spans::truncated;

/// The largest problem document that is read for its code.
const MAX_PROBLEM_BYTES: u64 = 8 * 1024;
/// Time that a recorded request waits for that document, which normally arrives with the headers.
const PEEK_TIMEOUT: Duration = Duration::from_millis(100);

/// Fails the attempt's span with the problem code of a 4xx or 5xx response.
pub(crate) async fn record_error_response(
    upstream: &str,
    response: &mut Response<Incoming>,
    exchange: &mut Exchange,
) -> Option<Peeked> {
    let status = response.status();
    let peeked = peek(response, exchange).await;
    let body = peeked.as_deref().and_then(|frame| frame.as_ref().ok()?.data_ref());
    let problem = body.and_then(|body| erased::from_json::<ProblemDetails>(body).ok());
    let problem = problem.filter(|problem| !problem.code.is_empty());
    let code =
        problem.as_ref().map_or(code_of(status).as_str(), |problem| truncated(&problem.code));
    let endpoint = &exchange.endpoint.key.address.authority;
    let mut message = format!("`{upstream}`: {endpoint} returned {status}");
    // The detail of a 4xx, or of a user's service, may quote a key or a value.
    if let Some(problem) = &problem
        && status.is_server_error()
        && SERVICES.contains(&upstream)
    {
        message = format!("{message}: {}", problem.detail);
    }
    exchange.span.set(PROBLEM_CODE, code);
    // Only for Quartet's own services does the gateway know which errors are normal results.
    if telemetry::trace::is_failure(code) || !SERVICES.contains(&upstream) {
        exchange.span.fail_with(status.as_str(), format_args!("{code}: {message}"));
    }
    response.extensions_mut().insert(telemetry::Failure::new(code, message));
    peeked
}

/// Reads the first frame of a small problem document.
async fn peek(response: &mut Response<Incoming>, exchange: &mut Exchange) -> Option<Peeked> {
    let content_type = response.headers().get(CONTENT_TYPE)?;
    let length = response.body().size_hint().exact()?;
    let is_problem = content_type.as_bytes().starts_with(PROBLEM_JSON.as_bytes());
    if !is_problem || !(1..=MAX_PROBLEM_BYTES).contains(&length) {
        return None;
    }
    let frame = poll_fn(|cx| exchange.connection.poll_frame(response.body_mut(), cx));
    match tokio::time::timeout(PEEK_TIMEOUT, frame).await {
        Ok(frame) => frame.map(Box::new),
        // The client still receives the body, and the span gets the closest code for the status.
        Err(_elapsed) => None,
    }
}

/// The closest problem code for a response without a problem document.
fn code_of(status: StatusCode) -> Code {
    match status {
        StatusCode::INTERNAL_SERVER_ERROR => Code::Internal,
        StatusCode::SERVICE_UNAVAILABLE => Code::Unavailable,
        StatusCode::GATEWAY_TIMEOUT => Code::UpstreamTimeout,
        _ => error_cause::code_of(status),
    }
}
