//! Reports each request exactly once, to its server span and to the duration histogram.
//!
//! A request whose connection closes before the response is reported with status 499, as in nginx.

use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};

use super::metrics::ActiveRequest;
use crate::metrics::now;
use crate::trace::{self, ActiveSpan, Scope, TraceContext};

/// The response header with the request's trace ID.
const X_TRACE_ID: HeaderName = HeaderName::from_static("x-trace-id");

/// The status and problem code of a request whose client received no response.
const CANCELLED_STATUS: u16 = 499;
const CANCELLED_CODE: &str = "cancelled";

/// A response extension: the client has already disconnected, so the request is reported as cancelled.
#[derive(Clone, Copy, Debug)]
pub struct Undelivered;

/// A request that is being traced and measured. Dropping it reports the request as cancelled.
#[derive(Debug)]
pub struct Observation {
    context: TraceContext,
    scope: Scope,
    /// `None` if the span is not recorded.
    span: Option<ActiveSpan>,
    /// `None` if the request is not measured or has been reported.
    progress: Option<ActiveRequest>,
    /// A response that already has `x-trace-id` keeps it.
    keeps_header: bool,
}

impl Observation {
    pub(crate) fn new(span: ActiveSpan, progress: ActiveRequest, keeps_header: bool) -> Self {
        let context = span.context();
        let scope = span.scope().clone();
        let span = span.is_recorded().then_some(span);
        Self { context, scope, span, progress: Some(progress), keeps_header }
    }

    /// For a request that is neither traced nor counted.
    pub(crate) fn untraced(keeps_header: bool) -> Self {
        let scope = Scope::untraced();
        let context = scope.context.expect("an untraced scope has a context");
        Self { context, scope, span: None, progress: None, keeps_header }
    }

    /// The trace context of the request.
    #[must_use]
    pub const fn context(&self) -> TraceContext {
        self.context
    }

    /// Calls `work` within the server span.
    pub fn in_scope<T>(&mut self, work: impl FnOnce() -> T) -> T {
        trace::run_in(&mut self.scope, work)
    }

    /// Sets `x-trace-id` and reports the response, or a 500 if the service failed without one. Returns
    /// the span if it is recorded, so that the caller can keep it open while the body is sent.
    pub fn finish<R>(&mut self, mut response: Option<&mut Response<R>>) -> Option<ActiveSpan> {
        if let Some(response) = &mut response {
            self.set_trace_id(response.headers_mut());
        }
        let response = response.as_deref();
        if response.is_some_and(|response| response.extensions().get::<Undelivered>().is_some()) {
            self.cancel();
            return None;
        }
        let status = response.map_or(StatusCode::INTERNAL_SERVER_ERROR, Response::status);
        self.progress.take()?.finish(status.as_u16(), self.context, now());
        let mut span = self.span.take()?;
        record_response(
            &mut span,
            status,
            response.and_then(|response| response.extensions().get()),
        );
        Some(span)
    }

    fn set_trace_id(&self, headers: &mut HeaderMap) {
        let id = HeaderValue::from_bytes(&self.context.trace_id.hex());
        let id = id.expect("hex digits are a valid header value");
        if self.keeps_header {
            headers.entry(X_TRACE_ID).or_insert(id);
        } else {
            headers.insert(X_TRACE_ID, id);
        }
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

impl Drop for Observation {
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
