//! Reports each request exactly once, to its server span and to the duration histogram.
//!
//! A request whose connection closes before the response is reported with status 499, as in nginx.

use http::{Response, StatusCode};

use super::metrics::ActiveRequest;
use crate::metrics::now;
use crate::trace::{self, ActiveSpan, TraceContext};

/// The status and problem code of a request whose client received no response.
const CANCELLED_STATUS: u16 = 499;
const CANCELLED_CODE: &str = "cancelled";

/// A response extension: the client has already disconnected, so the request is reported as cancelled.
#[derive(Clone, Copy, Debug)]
pub struct Undelivered;

/// A request in flight. Dropping it reports the request as cancelled.
#[derive(Debug)]
pub(crate) struct Measurement {
    pub(crate) context: TraceContext,
    /// `None` if the span is not recorded.
    span: Option<ActiveSpan>,
    /// `None` if the request is not measured or has been reported.
    progress: Option<ActiveRequest>,
}

impl Measurement {
    pub(crate) fn new(span: ActiveSpan, progress: ActiveRequest) -> Self {
        let context = span.context();
        Self { context, span: span.is_recorded().then_some(span), progress: Some(progress) }
    }

    /// For a request that is neither traced nor counted.
    pub(crate) fn disabled(context: TraceContext) -> Self {
        Self { context, span: None, progress: None }
    }

    /// Reports the response, or a 500 if the service failed without one. Returns the span if it is
    /// recorded and still open.
    pub(crate) fn finish<R>(&mut self, response: Option<&Response<R>>) -> Option<ActiveSpan> {
        if response.is_some_and(|it| it.extensions().get::<Undelivered>().is_some()) {
            self.cancel();
            return None;
        }
        let status = response.map_or(StatusCode::INTERNAL_SERVER_ERROR, Response::status);
        self.progress.take()?.finish(status.as_u16(), self.context, now());
        let mut span = self.span.take()?;
        record_response(&mut span, status, response.and_then(|it| it.extensions().get()));
        Some(span)
    }

    fn cancel(&mut self) {
        if let Some(progress) = self.progress.take() {
            progress.finish(CANCELLED_STATUS, self.context, now());
        }
        if let Some(mut span) = self.span.take() {
            span.set("http.response.status_code", CANCELLED_STATUS);
            // Not a failure of the server: a consumer that stops closes its idle long polls.
            span.set(trace::PROBLEM_CODE, CANCELLED_CODE);
        }
    }
}

impl Drop for Measurement {
    fn drop(&mut self) {
        self.cancel();
    }
}

/// A response extension that tells the server span why the request failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    code: String,
    message: String,
}

impl Failure {
    /// `code` is the problem code, or its equivalent in a compatible API. `message` becomes the span's
    /// status message if the response is a 5xx, so it must not contain a user's key or value.
    pub fn new(code: impl Into<String>, message: impl Into<String>) -> Self {
        Self { code: code.into(), message: message.into() }
    }
}

/// Records the response on the server span. By the HTTP conventions, only a 5xx is a server error.
pub(crate) fn record_response(
    span: &mut ActiveSpan,
    status: StatusCode,
    failure: Option<&Failure>,
) {
    span.set("http.response.status_code", status.as_u16());
    if let Some(failure) = failure {
        span.set(trace::PROBLEM_CODE, &failure.code);
    }
    if status.as_u16() >= 500 {
        match failure {
            Some(Failure { code, message }) => {
                span.fail_with(status.as_str(), format_args!("{code}: {message}"));
            }
            None => span.fail_with(status.as_str(), status),
        }
    }
}
