//! Trace context that travels with a message instead of a request.

use std::borrow::Cow;

use http::{HeaderMap, HeaderName, HeaderValue};
use opentelemetry::trace::SpanKind;

use super::current::{InContext, Scope};
use super::{ActiveSpan, Span, TraceContext, propagate};

/// The attribute of a message, and the header of a request, that holds the W3C baggage.
pub const BAGGAGE: &str = "baggage";

impl Span {
    /// Creates a span for processing a message, in the trace and with the baggage of its producer.
    /// `attribute` returns an attribute of the message. A message without a context starts a trace.
    pub fn message_consumer<'a>(
        name: impl Into<Cow<'static, str>>,
        attribute: impl Fn(&str) -> Option<&'a str>,
    ) -> Self {
        let mut headers = HeaderMap::new();
        for header in ["traceparent", "tracestate", BAGGAGE] {
            // A CloudEvent has the same attributes with a prefix.
            let text = attribute(header).or_else(|| attribute(&format!("ce-{header}")));
            if let Some(Ok(value)) = text.map(str::as_bytes).map(HeaderValue::from_bytes) {
                headers.insert(HeaderName::from_static(header), value);
            }
        }
        Self::new(name.into(), SpanKind::Consumer, propagate::extract(&headers))
    }
}

/// The `baggage` value that a request would have now, unless it is empty.
#[must_use]
pub fn baggage() -> Option<String> {
    let mut headers = HeaderMap::new();
    propagate::inject(&mut headers);
    headers.get(BAGGAGE)?.to_str().ok().map(str::to_owned)
}

/// A reference to a span, with which another task continues its trace, `tracestate` and baggage.
#[derive(Clone, Debug)]
pub struct SpanHandle {
    context: TraceContext,
    scope: Scope,
}

impl SpanHandle {
    /// Refers to `span`, without keeping it from ending.
    #[must_use]
    pub fn new(span: &ActiveSpan) -> Self {
        Self { context: span.context(), scope: span.scope().clone() }
    }

    /// The IDs and the sampled flag of the span.
    #[must_use]
    pub const fn context(&self) -> TraceContext {
        self.context
    }

    /// Polls `future` with the span as the parent of its spans.
    pub fn instrument<F: Future>(&self, future: F) -> InContext<F> {
        InContext::new(future, self.scope.clone())
    }
}
