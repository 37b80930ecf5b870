//! The span of one attempt, and trace context propagation.

use api::headers::IDEMPOTENCY_KEY;
use api::problem::Code;
use http::HeaderMap;
use http::header::CONTENT_TYPE;
use telemetry::trace::{
    ActiveSpan, BAGGAGE, PROBLEM_CODE, Span, current, inject, inject_untraced, is_failure,
    records_keys, redact_path,
};
use url::{Position, Url};

use super::attempt::AttemptResponse;
use super::failure::AttemptError;
use super::path::request_url;
use super::{Call, ErrorFormat, SpanPolicy};
use crate::Error;
use crate::span::{MAX_STORED_BAGGAGE_BYTES, client_span, request_span};

/// The header from which the broker takes the attribute `baggage` of messages.
const BAGGAGE_ATTRIBUTE: &str = "x-attr-baggage";

/// Starts the span of an attempt, if the call is part of a trace.
pub(super) fn start(call: &Call, url: &Url, retries: u32) -> Option<ActiveSpan> {
    let span = client_span(&call.method, url, || redact_path(url.path()).into_owned())?;
    Some(start_described(span, call, retries))
}

/// Starts the span that a [`SpanPolicy`] omitted, and a trace if there is none. Returns `None` if the
/// error is a normal result or the span is not recorded.
pub(super) fn start_after_failure(
    call: &Call,
    endpoint: &Url,
    error: &Error,
) -> Option<ActiveSpan> {
    if !is_failure(&error.code) {
        return None;
    }
    let url = request_url(endpoint, &call.path, &call.query).ok()?;
    let span = request_span(&call.method, &url, || redact_path(url.path()).into_owned());
    Some(start_described(span, call, 0)).filter(ActiveSpan::is_recorded)
}

fn start_described(mut span: Span, call: &Call, retries: u32) -> ActiveSpan {
    if span.is_recorded()
        && let Some(template) = call.path.template()
    {
        span = span.subject(template).attr("url.template", template);
    }
    if retries > 0 {
        span = span.attr("http.request.resend_count", retries);
    }
    span.start()
}

/// Records the result of an attempt on `endpoint` and ends its span.
pub(super) fn finish(
    span: Option<ActiveSpan>,
    endpoint: &Url,
    result: &Result<AttemptResponse, AttemptError>,
) {
    let Some(mut span) = span.filter(ActiveSpan::is_recorded) else { return };
    match result {
        Ok(response) => span.set("http.response.status_code", response.status.as_u16()),
        Err(AttemptError { error, .. }) => {
            if let Some(status) = error.status {
                span.set("http.response.status_code", status.as_u16());
            }
            // These are regular results of a read, a compare-and-set and a wait for a lock.
            match error.known_code() {
                Some(Code::KeyNotFound | Code::PreconditionFailed | Code::Held) => {
                    span.set(PROBLEM_CODE, &*error.code);
                }
                _ => span.fail_with_problem(&error.code, status_message(error, endpoint)),
            }
        }
    }
}

/// Describes a failure without a credential or a user's data.
fn status_message(error: &Error, endpoint: &Url) -> String {
    let Some(status) = error.status else {
        // The detail names the endpoint, and only `Client::new` rejects one with credentials.
        return error.detail.replace(&endpoint[Position::BeforeUsername..Position::BeforeHost], "");
    };
    let content_type = error.headers().and_then(|headers| headers.get(CONTENT_TYPE));
    let is_problem = content_type
        .is_some_and(|header| header.as_bytes().starts_with(b"application/problem+json"));
    // The detail of a 4xx can quote a key, and the body from another server can contain anything.
    if (is_problem || error.etcd_code().is_some()) && (status.is_server_error() || records_keys()) {
        error.detail.to_string()
    } else {
        format!("the server responded with {status}")
    }
}

/// Writes the current trace context. An etcd call without one is background work, such as a lease
/// keepalive, and is marked as untraced. For any other call, the server starts a trace.
pub(super) fn propagate(headers: &mut HeaderMap, error_format: ErrorFormat) {
    let is_background = SpanPolicy::current() == SpanPolicy::Background
        || (error_format == ErrorFormat::Etcd && current().is_none());
    if is_background {
        inject_untraced(headers);
    } else {
        inject(headers);
    }
}

/// Makes the broker store the request's baggage with its messages. A request with an idempotency key
/// is exempt, because the broker rejects a retry whose attributes differ.
pub(super) fn store_baggage(headers: &mut HeaderMap) {
    if let Some(baggage) = headers.get(BAGGAGE).cloned()
        && baggage.len() <= MAX_STORED_BAGGAGE_BYTES
        && !headers.contains_key(IDEMPOTENCY_KEY)
    {
        headers.entry(BAGGAGE_ATTRIBUTE).or_insert(baggage);
    }
}
