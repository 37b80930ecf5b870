//! Classifies a failed attempt for the caller, the retry policy and the load balancer.

use std::time::Duration;

use api::headers;
use api::problem::Code;
use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use resilience::balance::{PickError, Report};
use resilience::retry::{Failed, Failure, retry_after};
use url::Url;

use super::{ErrorFormat, is_from_running_node};
use crate::transport::{Transport, TransportError, find_cause, root_cause};
use crate::{Error, Outcome};

#[derive(Debug)]
pub(super) struct AttemptError {
    /// Boxed to keep the `Result` of a successful attempt small.
    pub(super) error: Box<Error>,
    /// `None` if the failure is unrelated to the endpoint.
    pub(super) feedback: Option<Feedback>,
    failure: Failure,
}

/// The effect of a failed attempt on the endpoint's breaker and load estimate.
#[derive(Clone, Copy, Debug)]
pub(super) enum Feedback {
    /// The endpoint caused the result.
    Report(Report),
    /// Other endpoints are preferred for a while, but the breaker counts nothing.
    Penalize { retry_after: Option<Duration> },
    /// The deadline of the request that this call serves has expired.
    Abandon,
}

impl Failed for AttemptError {
    fn failure(&self) -> Failure {
        self.failure
    }
}

impl AttemptError {
    fn new(error: Error, failure: Failure, feedback: Option<Feedback>) -> Self {
        Self { error: Box::new(error), feedback, failure }
    }

    fn endpoint_failed(error: Error, failure: Failure) -> Self {
        Self::new(error, failure, Some(Feedback::Report(Report::Failed { retry_after: None })))
    }

    /// The request cannot be sent to any endpoint.
    pub(super) fn not_retryable(error: Error) -> Self {
        Self::new(error, Failure::Final, None)
    }

    pub(super) fn without_retry(self) -> Self {
        Self { failure: Failure::Final, ..self }
    }

    pub(super) fn deadline_expired() -> Self {
        let detail = "the deadline expired before the request was sent";
        Self::not_retryable(Error::local(Code::DeadlineExceeded, Outcome::NotDone, detail))
    }

    /// The load balancer has no endpoint. `last_failure` explains why the breakers are open.
    pub(super) fn no_endpoint(cause: PickError, last_failure: &str) -> Self {
        let PickError::AllRejected { retry_after } = cause else {
            let detail = "no endpoint is available; check that the service is running and \
                          registered with the coordinator";
            let error = Error::local(Code::NoEndpoint, Outcome::NotDone, detail).because(cause);
            return Self::new(error, Failure::NotSent, None);
        };
        let detail = match last_failure {
            "" => "the circuit breaker of every endpoint is open".to_owned(),
            last => format!("the circuit breaker of every endpoint is open after: {last}"),
        };
        let mut error = Error::local(Code::BreakerOpen, Outcome::NotDone, detail).because(cause);
        error.retry_after = Some(retry_after);
        Self::new(error, Failure::Rejected { retry_after }, None)
    }

    /// The transport returned no response, or an incomplete one.
    pub(super) fn transport(base: &Url, transport: &Transport, cause: TransportError) -> Self {
        if cause.is_invalid_url() {
            let detail = format!("cannot build a valid request URL for {base}");
            return Self::not_retryable(Error::invalid(detail).because(cause.into_cause()));
        }
        if let Some(detail) = not_connected(base, transport, &cause) {
            let error = Error::local(Code::Unavailable, Outcome::NotDone, detail);
            return Self::endpoint_failed(error.because(cause.into_cause()), Failure::NotSent);
        }
        let detail = format!(
            "the connection to {base} closed before the response was complete; the request may \
             or may not have been executed"
        );
        let error =
            Error::local(Code::Indeterminate, Outcome::Unknown, detail).because(cause.into_cause());
        Self::endpoint_failed(error, Failure::NoResponse)
    }

    pub(super) fn timed_out(base: &Url, feedback: Feedback) -> Self {
        let detail = format!("the request to {base} timed out");
        let error = Error::local(Code::Indeterminate, Outcome::Unknown, detail);
        Self::new(error, Failure::NoResponse, Some(feedback))
    }

    pub(super) fn too_large(base: &Url, max_bytes: usize) -> Self {
        let detail = format!(
            "the response from {base} exceeds the limit of {max_bytes} bytes; request a smaller page"
        );
        let feedback = Feedback::Report(Report::Answered);
        Self::new(Error::invalid_response(detail), Failure::Final, Some(feedback))
    }

    /// The endpoint returned an error response.
    pub(super) fn response(
        error_format: ErrorFormat,
        status: StatusCode,
        headers: HeaderMap,
        body: Bytes,
    ) -> Self {
        let mut error = match error_format {
            ErrorFormat::Problem | ErrorFormat::Application => Error::from_response(status, &body),
            ErrorFormat::Etcd => Error::from_etcd_response(status, &body),
        };
        error.retry_after = retry_after(&headers);
        if error.trace_id.is_none() {
            let trace_id = headers.get(headers::TRACE_ID).and_then(|id| id.to_str().ok());
            error.trace_id = trace_id.map(Into::into);
        }
        let failure = failure(status, &headers, &error);
        let feedback = feedback(error_format, status, &headers, &error);
        error.set_response(headers, body);
        Self::new(error, failure, Some(feedback))
    }
}

/// Classifies an error response for the retry policy. A 429, 502 or 503 that guarantees that the
/// request was not applied is retried for any method, like a refused HTTP/2 stream.
fn failure(status: StatusCode, headers: &HeaderMap, error: &Error) -> Failure {
    if let Some(retry_after) = error.rate_limit_delay() {
        return Failure::Rejected { retry_after };
    }
    if matches!(status.as_u16(), 502 | 503) && error.outcome == Outcome::NotDone {
        return Failure::Rejected { retry_after: error.retry_after.unwrap_or_default() };
    }
    Failure::from_response(status, headers).unwrap_or(Failure::Final)
}

/// Classifies an error response for the load balancer.
fn feedback(
    error_format: ErrorFormat,
    status: StatusCode,
    headers: &HeaderMap,
    error: &Error,
) -> Feedback {
    let retry_after = error.retry_after;
    Feedback::Report(match status.as_u16() {
        // One failing application must not open the breaker that all of them share.
        500..
            if error_format == ErrorFormat::Application
                && !is_gateway_unavailable(headers, error) =>
        {
            Report::Refused
        }
        502..=504 if may_be_endpoint_fault(error) => {
            // An etcd member serves a single Raft group, so its errors concern the whole member.
            if error_format != ErrorFormat::Etcd && is_from_running_node(headers) {
                return Feedback::Penalize { retry_after };
            }
            Report::Failed { retry_after }
        }
        429 | 501..=505 => Report::Refused,
        500.. => Report::Erred,
        _ => Report::Answered,
    })
}

/// Returns true if the gateway itself, not an application behind it, cannot serve requests.
fn is_gateway_unavailable(headers: &HeaderMap, error: &Error) -> bool {
    headers.contains_key(headers::NODE) && may_be_endpoint_fault(error)
}

/// Returns true if a 502, 503 or 504 may describe the endpoint itself. A gateway without a healthy
/// upstream for one service is healthy and still serves the others.
fn may_be_endpoint_fault(error: &Error) -> bool {
    matches!(error.known_code(), Some(Code::Overloaded | Code::Unavailable) | None)
}

/// Explains a failed connection attempt and its remedy. Returns `None` if the server may have read
/// the request.
fn not_connected(base: &Url, transport: &Transport, error: &TransportError) -> Option<String> {
    if let Some(cause) = transport.certificate_error(error) {
        return Some(format!("TLS certificate verification failed for {base}: {cause}"));
    }
    error.is_connect().then(|| match find_cause::<rustls::Error>(error) {
        None => format!(
            "cannot connect to {base}: {}; check that the service is running at this address",
            root_cause(error)
        ),
        Some(error) => format!("the TLS handshake with {base} failed: {error}"),
    })
}
