//! Reports each request exactly once, to its server span and to the duration histogram.
//!
//! A request whose connection closes before the response is reported with status 499, as in nginx.

use http::{HeaderMap, HeaderValue, Response, StatusCode};

use super::metrics::ActiveRequest;
use crate::clock::now;
use crate::trace::{self, ActiveSpan, Fate, Scope, Span, TraceContext, TraceId, Value, X_TRACE_ID};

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
    /// The request is a probe whose proxy discards its own spans if the response is marked as idle.
    is_proxied_probe: bool,
}

impl Observation {
    pub(crate) fn new(span: ActiveSpan, progress: ActiveRequest, keeps_header: bool) -> Self {
        let context = span.context();
        let scope = span.scope().clone();
        let span = span.is_recorded().then_some(span);
        Self {
            context,
            scope,
            span,
            progress: Some(progress),
            keeps_header,
            is_proxied_probe: false,
        }
    }

    /// For a probe with these headers, which is neither traced nor counted.
    pub(crate) fn of_probe(headers: &HeaderMap, keeps_header: bool) -> Self {
        let scope = Scope::untraced();
        let context = scope.context.expect("an untraced scope has a context");
        let is_proxied_probe = Fate::requested(headers).is_some();
        Self { context, scope, span: None, progress: None, keeps_header, is_proxied_probe }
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

    /// The route of the request, if the request is [untraced](trace::WithContext::untraced) work.
    #[must_use]
    pub fn untraced_route(&self) -> Option<&str> {
        self.progress.as_ref().filter(|_| self.scope.is_untraced())?.route()
    }

    /// Gives an untraced request a span after all, because it has failed. Call it before
    /// [`Self::finish`]. The span is a root in the trace that the response names.
    pub fn trace_failure(&mut self) {
        let Some(request) = &self.progress else { return };
        let Some(route) = self.untraced_route() else { return };
        let verb = super::span_verb(request.method());
        let Some(span) = Span::of_untraced_failure(verb, self.context.trace_id) else { return };
        let span = span
            .subject(route)
            .started_at(request.start())
            .attr("http.request.method", Value::constant(request.method()))
            .text("http.route", route)
            .start();
        self.context = span.context();
        self.span = Some(span);
    }

    /// Sets `x-trace-id` and reports the response, or a 500 if the service failed without one. Returns
    /// the span if it is recorded, so that the caller can keep it open while the body is sent.
    pub fn finish<R>(&mut self, mut response: Option<&mut Response<R>>) -> Option<ActiveSpan> {
        if let Some(response) = &mut response {
            self.set_trace_id(self.context.trace_id, response.headers_mut());
        }
        let sent = response.as_deref();
        if sent.is_some_and(|response| response.extensions().get::<Undelivered>().is_some()) {
            self.cancel();
            return None;
        }
        let status = sent.map_or(StatusCode::INTERNAL_SERVER_ERROR, Response::status);
        if let Some(span) = &mut self.span {
            record_response(span, status, sent.and_then(|response| response.extensions().get()));
        }
        let is_idle = self.is_idle() || (self.is_proxied_probe && status.is_success());
        if is_idle && let Some(response) = response {
            self.report_idle(response.headers_mut());
        }
        self.measure(status.as_u16(), is_idle);
        self.span.take()
    }

    #[cold]
    fn report_idle(&self, headers: &mut HeaderMap) {
        trace::insert_idle(headers);
        let recording = self.span.as_ref().and_then(ActiveSpan::recording);
        if let Some(trace_id) = recording.and_then(|recording| recording.substitute()) {
            self.set_trace_id(trace_id, headers);
        }
    }

    fn is_idle(&self) -> bool {
        self.span.as_ref().and_then(ActiveSpan::recording).is_some_and(|span| span.is_idle())
    }

    fn measure(&mut self, status: u16, is_idle: bool) {
        if let Some(progress) = self.progress.take() {
            // An exemplar must not refer to a trace that is discarded.
            let sampled = self.context.sampled && !is_idle;
            progress.finish(status, TraceContext { sampled, ..self.context }, now());
        }
    }

    fn set_trace_id(&self, trace_id: TraceId, headers: &mut HeaderMap) {
        let id = HeaderValue::from_bytes(&trace_id.hex());
        let id = id.expect("hex digits are a valid header value");
        if self.keeps_header {
            headers.entry(X_TRACE_ID).or_insert(id);
        } else {
            headers.insert(X_TRACE_ID, id);
        }
    }

    fn cancel(&mut self) {
        self.measure(CANCELLED_STATUS, self.is_idle());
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
    if status.is_client_error()
        && let Some(recording) = span.recording()
    {
        recording.note_client_error(failure.map(|failure| failure.code.as_str()));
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
