//! A span around one operation that always records how the operation ended.

use std::fmt::Display;

use api::problem::Code;
use telemetry::trace::{self, ActiveSpan, InContext, InSpan as _, Span, WithContext as _};

/// The attribute that holds a user's key if `telemetry.record_keys` is set.
pub const KEY: &str = "quartet.key";

/// The span of an operation, such as a publish or a transaction.
///
/// End it with [`Self::succeed`] or [`Self::fail`]. If it is dropped first, the operation's future was
/// cancelled, and the span records the problem code `cancelled`, which is not a failure.
#[derive(Debug)]
#[must_use = "dropping the span marks it as cancelled"]
pub struct OperationSpan(Option<ActiveSpan>);

impl OperationSpan {
    /// Starts a child of the current span. It never starts a trace: for background work and for
    /// requests that are not recorded, `describe` is not called.
    pub fn child(describe: impl FnOnce() -> Span) -> Self {
        Self(trace::is_recorded().then(|| describe().operation().start()))
    }

    /// Starts `span`, and with it a new trace if it has no parent.
    pub fn start(span: Span) -> Self {
        Self(Some(span.start()))
    }

    /// The span, if it is recorded.
    pub fn recorded(&mut self) -> Option<&mut ActiveSpan> {
        self.0.as_mut().filter(|span| span.is_recorded())
    }

    /// Runs `future` inside the span.
    pub fn instrument<F: Future>(&self, future: F) -> InContext<F> {
        match &self.0 {
            Some(span) => future.in_span(span),
            None => future.with_current_context(),
        }
    }

    /// The `traceparent` value that refers to this operation.
    #[must_use]
    pub fn traceparent(&self) -> Option<String> {
        self.0.as_ref().map(ActiveSpan::traceparent).or_else(trace::traceparent)
    }

    /// Ends the span without an error.
    pub fn succeed(mut self) {
        self.0 = None;
    }

    /// Ends the span with a problem code, and as failed if the code [is a failure](trace::is_failure).
    /// `message` must not contain a user's key or value.
    pub fn fail(mut self, code: Code, message: impl Display) {
        if let Some(mut span) = self.0.take() {
            span.fail_with_problem(code.as_str(), message);
        }
    }
}

impl Drop for OperationSpan {
    fn drop(&mut self) {
        if let Some(span) = self.recorded() {
            span.set(trace::PROBLEM_CODE, Code::Cancelled.as_str());
        }
    }
}
