//! Error responses as problem details (RFC 9457, `application/problem+json`).

use std::error::Error;
use std::fmt;
use std::time::Duration;

use api::headers;
use api::problem::{Code, ProblemDetails};
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use client::Outcome;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use serde_json::Value;

use crate::error_formats::{self, Render};

const DEFAULT_RETRY_AFTER_SECONDS: u64 = 1;

/// An error response. Every 429 and 503 has `Retry-After`, and the middleware adds the `trace_id`.
#[derive(Debug)]
pub struct Problem(Box<Inner>);

#[derive(Debug)]
struct Inner {
    code: Code,
    details: ProblemDetails,
    headers: HeaderMap,
}

/// A response extension that carries the problem until the middleware adds the trace ID.
#[derive(Clone, Debug)]
pub(crate) struct PendingProblem(Box<ProblemDetails>);

impl Problem {
    /// Creates a problem. `detail` is sent to the client, and should say how to fix the request.
    pub fn new(code: Code, detail: impl fmt::Display) -> Self {
        let details = ProblemDetails::new(code, detail.to_string());
        Self(Box::new(Inner { code, details, headers: HeaderMap::new() }))
    }

    /// Creates a problem with the message of `error`. Its causes, if any, are logged once.
    pub fn from_error(code: Code, error: &(dyn Error + 'static)) -> Self {
        if code == Code::Internal {
            return Self::internal(error);
        }
        if error.source().is_some() {
            tracing::warn!(code = code.as_str(), error = chain(error), "request failed");
        }
        Self::new(code, error)
    }

    /// Creates a 500 and logs `error`. The client receives only the trace ID.
    pub fn internal(error: &(dyn Error + 'static)) -> Self {
        tracing::error!(error = chain(error), "request failed");
        Self::new(
            Code::Internal,
            "internal server error; the server's log has the cause under this trace_id",
        )
    }

    /// Creates the 404 for an unknown path, for services that match paths themselves.
    #[must_use]
    pub fn no_such_path(path: &str) -> Self {
        let path: String = path.chars().take(200).collect();
        let detail = format!("no such path `{path}`; see /docs for the API reference");
        Self::new(Code::NotFound, detail)
    }

    /// The machine-readable problem code.
    #[must_use]
    pub fn code(&self) -> Code {
        self.0.code
    }

    /// The document without its trace id.
    #[must_use]
    pub fn details(&self) -> &ProblemDetails {
        &self.0.details
    }

    /// Adds an extension member, such as `oldest_revision`.
    #[must_use]
    pub fn with(mut self, member: &str, value: impl Into<Value>) -> Self {
        self.0.details.extensions.insert(member.to_owned(), value.into());
        self
    }

    /// Adds a response header. An invalid header value is ignored.
    #[must_use]
    pub fn with_header(mut self, name: HeaderName, value: impl fmt::Display) -> Self {
        if let Ok(value) = HeaderValue::try_from(value.to_string().into_bytes()) {
            self.0.headers.insert(name, value);
        }
        self
    }

    /// Sets `Retry-After`, rounded up to whole seconds.
    #[must_use]
    pub fn retry_after(self, wait: Duration) -> Self {
        let seconds = wait.as_millis().div_ceil(1000).max(1);
        self.with_header(header::RETRY_AFTER, seconds)
    }
}

impl From<ProblemDetails> for Problem {
    /// Forwards another node's problem unchanged.
    fn from(details: ProblemDetails) -> Self {
        let code = details.known_code().unwrap_or(Code::BadGateway);
        Self(Box::new(Inner { code, details, headers: HeaderMap::new() }))
    }
}

/// Converts a failed call to another node. An unknown outcome always becomes `indeterminate`.
impl From<client::Error> for Problem {
    fn from(error: client::Error) -> Self {
        let code = match (error.outcome, error.known_code()) {
            (Outcome::Unknown, _) => Code::Indeterminate,
            (Outcome::NotDone, Some(Code::Internal) | None) => Code::BadGateway,
            (Outcome::NotDone, Some(code)) => code,
        };
        let mut problem = Self::from_error(code, &error);
        for (member, value) in error.extensions.into_iter().flat_map(|members| *members) {
            problem = problem.with(&member, value);
        }
        match error.retry_after {
            Some(wait) => problem.retry_after(wait),
            None => problem,
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.0.details.code, self.0.details.detail)
    }
}

impl Error for Problem {}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let Inner { code, details, headers } = *self.0;
        let is_error = |status: &StatusCode| status.is_client_error() || status.is_server_error();
        let status = StatusCode::from_u16(details.status).ok().filter(is_error);
        let status = status.or_else(|| StatusCode::from_u16(code.status()).ok());
        let status = status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut response = Response::new(encode(&details));
        *response.status_mut() = status;
        *response.headers_mut() = headers;
        let problem_json = HeaderValue::from_static(headers::PROBLEM_JSON);
        response.headers_mut().insert(header::CONTENT_TYPE, problem_json);
        if matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
            let retry_after = response.headers_mut().entry(header::RETRY_AFTER);
            retry_after.or_insert(HeaderValue::from(DEFAULT_RETRY_AFTER_SECONDS));
        }
        response.extensions_mut().insert(PendingProblem(Box::new(details)));
        response
    }
}

/// Adds the trace ID to a problem response, renders it in the format of the API that was called, and
/// reports it to the server span and the access log.
pub(crate) fn finish(response: &mut Response, error_format: Option<Render>) {
    let Some(PendingProblem(mut details)) = response.extensions_mut().remove::<PendingProblem>()
    else {
        return;
    };
    if details.trace_id.is_none()
        && let Some(context) = telemetry::trace::current()
    {
        details.trace_id = Some(context.trace_id.to_string());
    }
    if let Some(render) = error_format {
        error_formats::render_in_place(response, &details, render);
    } else {
        *response.body_mut() = encode(&details);
        response.headers_mut().remove(header::CONTENT_LENGTH);
    }
    if let Some(code) = details.known_code() {
        response.extensions_mut().insert(code);
    }
    // An untraced request can still get a span, because it has failed.
    response.extensions_mut().insert(telemetry::Failure::new(details.code, details.detail));
}

fn encode(details: &ProblemDetails) -> Body {
    Body::from(serde_json::to_vec(details).expect("strings and JSON values always encode"))
}

/// Formats an error and its causes as one line.
pub fn chain(error: &(dyn Error + 'static)) -> String {
    let errors = std::iter::successors(Some(error), |&error| error.source());
    errors.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_429_and_503_has_retry_after() {
        for code in Code::ALL.iter().filter(|code| matches!(code.status(), 429 | 503)) {
            let response = Problem::new(*code, "wait").into_response();
            assert_eq!(response.headers()[header::RETRY_AFTER], "1", "{code}");
        }
        let wait = Duration::from_millis(1200);
        let response = Problem::new(Code::QueueFull, "full").retry_after(wait).into_response();
        assert_eq!(response.headers()[header::RETRY_AFTER], "2");
    }

    #[test]
    fn unknown_outcome_of_peer_call_stays_indeterminate() {
        let error = |code, outcome| client::Error::local(code, outcome, "the connection broke");
        let code = |error| Problem::from(error).code();
        assert_eq!(code(error(Code::BadGateway, Outcome::Unknown)), Code::Indeterminate);
        assert_eq!(code(error(Code::Internal, Outcome::NotDone)), Code::BadGateway);
        assert_eq!(code(error(Code::KeyNotFound, Outcome::NotDone)), Code::KeyNotFound);
    }

    #[test]
    fn internal_error_hides_its_cause() {
        let cause = std::io::Error::other("password=hunter2");
        let problem = Problem::internal(&cause);
        assert!(!problem.details().detail.contains("hunter2"));
    }
}
