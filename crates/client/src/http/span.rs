//! The span of one attempt, and trace context propagation.

use api::problem::Code;
use http::HeaderMap;
use http::header::CONTENT_TYPE;
use telemetry::trace::{
    ActiveSpan, PROBLEM_CODE, current, inject, inject_untraced, records_keys, redact_path,
};
use url::{Position, Url};

use super::attempt::AttemptResponse;
use super::failure::AttemptError;
use super::{Call, ErrorFormat};
use crate::Error;
use crate::span::client_span;

/// Starts the span of an attempt, if the call is part of a trace.
pub(super) fn start(call: &Call, url: &Url, retries: u32) -> Option<ActiveSpan> {
    let mut span = client_span(&call.method, url, || redact_path(url.path()).into_owned())?;
    if span.is_recorded()
        && let Some(template) = call.path.template()
    {
        span = span.subject(template).attr("url.template", template);
    }
    if retries > 0 {
        span = span.attr("http.request.resend_count", retries);
    }
    Some(span.start())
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
    if current().is_some() {
        inject(headers);
    } else if error_format == ErrorFormat::Etcd {
        inject_untraced(headers);
    }
}
