//! The client's error type, which also states whether a failed request may have been applied.

use std::collections::BTreeMap;
use std::error::Error as StdError;
use std::fmt;
use std::time::Duration;

use api::etcd::ErrorStatus;
use api::problem::{Code, ProblemDetails};
use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use serde_json::Value;

/// The effect of a failed call on the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request was certainly not applied.
    NotDone,
    /// The request may or may not have been applied. Read the current state, or retry with the same
    /// `Idempotency-Key`.
    Unknown,
}

/// A failed call.
#[derive(Debug)]
pub struct Error {
    /// HTTP status, or `None` if no response arrived.
    pub status: Option<StatusCode>,
    /// Stable, machine-readable code: the service's problem code, or the closest [`Code`] if it
    /// sent none. For the etcd API, it is `etcd-` followed by the gRPC status code.
    pub code: Box<str>,
    /// Human-readable description of the failure and its remedy.
    pub detail: Box<str>,
    /// Trace ID of the request, for searching logs and traces.
    pub trace_id: Option<Box<str>>,
    /// Time to wait before a retry, from `Retry-After` or an open circuit breaker.
    pub retry_after: Option<Duration>,
    pub outcome: Outcome,
    /// Additional fields of the problem details, such as `oldest_revision`.
    pub extensions: Option<Box<BTreeMap<String, Value>>>,
    response: Option<Box<(HeaderMap, Bytes)>>,
    source: Option<Box<dyn StdError + Send + Sync>>,
}

impl Error {
    /// Creates an error that the client detected itself.
    #[must_use]
    pub fn local(code: Code, outcome: Outcome, detail: impl Into<String>) -> Self {
        Self {
            status: None,
            code: code.as_str().into(),
            detail: detail.into().into_boxed_str(),
            trace_id: None,
            retry_after: None,
            outcome,
            extensions: None,
            response: None,
            source: None,
        }
    }

    /// Creates the error for a request that is invalid and was not sent.
    #[must_use]
    pub fn invalid(detail: impl Into<String>) -> Self {
        Self::local(Code::InvalidRequest, Outcome::NotDone, detail)
    }

    /// Creates the error for a response that violates the API. The outcome is unknown.
    #[must_use]
    pub fn invalid_response(detail: impl Into<String>) -> Self {
        Self::local(Code::BadGateway, Outcome::Unknown, detail)
    }

    /// Sets the error's source.
    #[must_use]
    pub fn because(mut self, source: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        self.source = Some(source.into());
        self
    }

    /// Returns the raw body of the error response, if one arrived.
    #[must_use]
    pub fn body(&self) -> Option<&Bytes> {
        self.response.as_deref().map(|(_, body)| body)
    }

    /// Returns the headers of the error response, if one arrived.
    #[must_use]
    pub fn headers(&self) -> Option<&HeaderMap> {
        self.response.as_deref().map(|(headers, _)| headers)
    }

    pub(crate) fn set_response(&mut self, headers: HeaderMap, body: Bytes) {
        self.response = Some(Box::new((headers, body)));
    }

    /// Parses an error response of a native API.
    #[must_use]
    pub(crate) fn from_response(status: StatusCode, body: &[u8]) -> Self {
        let problem = serde_json::from_slice::<ProblemDetails>(body).ok();
        let Some(problem) = problem.filter(|problem| !problem.code.is_empty()) else {
            return Self::from_unstructured(status, body);
        };
        let outcome = outcome(status, problem.known_code());
        let detail = if problem.detail.is_empty() { problem.title } else { problem.detail };
        Self {
            status: Some(status),
            code: problem.code.into_boxed_str(),
            trace_id: problem.trace_id.map(String::into_boxed_str),
            extensions: (!problem.extensions.is_empty()).then(|| Box::new(problem.extensions)),
            ..Self::local(Code::Internal, outcome, detail)
        }
    }

    /// Parses an error response of the etcd API.
    pub(crate) fn from_etcd_response(status: StatusCode, body: &[u8]) -> Self {
        let error = match serde_json::from_slice::<ErrorStatus>(body) {
            Ok(grpc_status) if grpc_status.code() != 0 => Self::from_etcd_status(&grpc_status),
            _ => Self::from_response(status, body),
        };
        Self { status: Some(status), ..error }
    }

    /// Converts a gRPC error of the etcd API.
    pub(crate) fn from_etcd_status(status: &ErrorStatus) -> Self {
        let mut error = Self::invalid_response(status.message());
        error.code = format!("etcd-{}", status.code()).into_boxed_str();
        // With these codes, the server has validated the request and not executed it.
        if matches!(status.code(), 3 | 5..=9 | 11 | 12 | 16) {
            error.outcome = Outcome::NotDone;
        }
        error
    }

    /// Builds the error for a response without problem details, for example from a proxy.
    fn from_unstructured(status: StatusCode, body: &[u8]) -> Self {
        const EXCERPT_CHARS_MAX: usize = 200;
        let text = String::from_utf8_lossy(body);
        let excerpt: String = text.trim().chars().take(EXCERPT_CHARS_MAX).collect();
        let code = match status.as_u16() {
            404 => Code::NotFound,
            405 => Code::MethodNotAllowed,
            408 => Code::RequestTimeout,
            412 => Code::PreconditionFailed,
            413 => Code::TooLarge,
            429 => Code::RateLimited,
            502 => Code::BadGateway,
            503 => Code::Unavailable,
            504 => Code::Indeterminate,
            400..=499 => Code::InvalidRequest,
            _ => Code::Internal,
        };
        let detail = format!("the server responded with {status}: {excerpt}");
        Self { status: Some(status), ..Self::local(code, outcome(status, None), detail) }
    }

    /// Returns the problem code, or `None` if this version does not know it.
    #[must_use]
    pub fn known_code(&self) -> Option<Code> {
        Code::parse(&self.code)
    }

    /// Returns the gRPC status code of an etcd error.
    #[must_use]
    pub fn etcd_code(&self) -> Option<u32> {
        self.code.strip_prefix("etcd-")?.parse().ok()
    }

    /// Returns the `Retry-After` of a request that a rate limit has rejected without executing it.
    pub(crate) fn rate_limit_delay(&self) -> Option<Duration> {
        // etcd reports a full database with the same code, which no retry resolves.
        let is_etcd_limit =
            self.etcd_code() == Some(8) && self.detail.contains("too many requests");
        let is_rate_limited = is_etcd_limit || self.known_code() == Some(Code::RateLimited);
        if is_rate_limited { self.retry_after } else { None }
    }

    /// Returns true if the request had no effect, and might succeed without its `Idempotency-Key`.
    pub(crate) fn may_be_caused_by_key(&self) -> bool {
        self.outcome == Outcome::NotDone
            && self.status.is_some_and(crate::resend::is_rejection)
            && !matches!(
                self.known_code(),
                Some(Code::NoLeader | Code::NoEndpoint | Code::BreakerOpen)
            )
    }

    /// Returns true if the same request may succeed later. That does not make a retry safe: see
    /// [`Outcome`].
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self.status {
            None => self.known_code() != Some(Code::InvalidRequest),
            Some(status) => {
                matches!(status.as_u16(), 408 | 429 | 502 | 503 | 504)
                    || self.etcd_code() == Some(14)
            }
        }
    }
}

/// Derives the outcome from an error response.
fn outcome(status: StatusCode, code: Option<Code>) -> Outcome {
    match (status.as_u16(), code) {
        // 499 is excluded, because it means that a proxy stopped waiting. For the listed 5xx codes,
        // Quartet's services guarantee that the request was not applied.
        (400..=498 | 501 | 505 | 507, _)
        | (502, Some(Code::Unreachable))
        | (503, Some(_))
        | (504, Some(Code::DeadlineExceeded)) => Outcome::NotDone,
        _ => Outcome::Unknown,
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.source.as_deref().map(|source| source as &(dyn StdError + 'static))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problem_details_are_parsed_with_extensions() {
        let body =
            br#"{"code":"compacted","detail":"start at 7","trace_id":"ab","oldest_revision":7}"#;
        let error = Error::from_response(StatusCode::GONE, body);
        assert_eq!((&*error.code, &*error.detail), ("compacted", "start at 7"));
        assert_eq!(error.trace_id.as_deref(), Some("ab"));
        assert_eq!(error.extensions.unwrap()["oldest_revision"], 7);
        assert_eq!(error.outcome, Outcome::NotDone);
    }

    #[test]
    fn non_problem_body_is_quoted_and_has_unknown_outcome() {
        let error = Error::from_response(StatusCode::SERVICE_UNAVAILABLE, b"<h1>busy</h1>");
        assert_eq!((&*error.code, error.outcome), ("unavailable", Outcome::Unknown));
        assert!(error.detail.contains("<h1>busy</h1>"), "{error}");
        let error = Error::from_response(StatusCode::BAD_GATEWAY, &[0xff, 0xfe]);
        assert_eq!(&*error.code, "bad-gateway");
    }

    #[test]
    fn outcome_depends_on_status_and_known_code() {
        let check = |status: u16, code: &str| {
            let body = format!(r#"{{"code":"{code}"}}"#);
            Error::from_response(StatusCode::from_u16(status).unwrap(), body.as_bytes()).outcome
        };
        assert_eq!(check(503, "no-leader"), Outcome::NotDone);
        assert_eq!(check(503, "from-the-future"), Outcome::Unknown);
        assert_eq!(check(504, "indeterminate"), Outcome::Unknown);
        assert_eq!(check(504, "deadline-exceeded"), Outcome::NotDone);
        assert_eq!(check(500, "internal"), Outcome::Unknown);
        assert_eq!(check(507, "disk-full"), Outcome::NotDone);
    }

    #[test]
    fn etcd_errors_of_all_versions_are_classified_by_code() {
        for (status, body) in [
            (
                404,
                r#"{"error":"etcdserver: requested lease not found","message":"etcdserver: requested lease not found","code":5}"#,
            ),
            (404, r#"{"code":5,"message":"etcdserver: requested lease not found"}"#),
        ] {
            let error =
                Error::from_etcd_response(StatusCode::from_u16(status).unwrap(), body.as_bytes());
            assert_eq!(error.etcd_code(), Some(5));
            assert_eq!(error.outcome, Outcome::NotDone);
            assert_eq!(error.to_string(), "etcdserver: requested lease not found");
        }
        let stream = r#"{"grpc_code":14,"http_code":503,"message":"error reading from server: EOF","http_status":"Service Unavailable"}"#;
        let error = Error::from_etcd_status(&serde_json::from_str(stream).unwrap());
        assert_eq!((error.etcd_code(), error.outcome), (Some(14), Outcome::Unknown));
    }

    #[test]
    fn non_etcd_body_is_classified_by_http_status() {
        let error = Error::from_etcd_response(StatusCode::BAD_GATEWAY, b"<html>");
        assert_eq!((error.etcd_code(), &*error.code), (None, "bad-gateway"));
    }
}
