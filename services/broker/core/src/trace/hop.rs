//! The position of a message in its trace.
//!
//! The attribute `traceparent` names the last span that stored the message. When the broker routes or
//! copies a message, it replaces the parent ID in the copy, as any participant of W3C Trace Context
//! does. The next hop therefore finds its parent in the message, on any broker and at any later time.

use api::headers::{TRACEPARENT, TRACESTATE};
use chassis::operation_span::OperationSpan;
use messaging::frame::Envelope;
use telemetry::trace::{self, ActiveSpan, Span, TraceContext};

use crate::encoding::message::{Creator, creation_traceparent};

/// A span that has handled a message, and so is the parent of the next one.
#[derive(Clone, Debug)]
pub struct Hop {
    traceparent: String,
    tracestate: Option<String>,
    /// The context in the message, to which the next span links.
    link: TraceContext,
}

impl Hop {
    /// Returns `None` if `traceparent` is invalid.
    pub(crate) fn new(traceparent: &str, tracestate: Option<&str>) -> Option<Self> {
        let link = traceparent.parse().ok()?;
        let tracestate = tracestate.filter(|state| state.len() <= Creator::MAX_TRACESTATE_BYTES);
        Some(Self {
            traceparent: traceparent.to_owned(),
            tracestate: tracestate.map(str::to_owned),
            link,
        })
    }

    /// Returns the hop that has stored a message with these attributes, if they have a trace context.
    pub(crate) fn of(attributes: &[(String, String)]) -> Option<Self> {
        Self::new(creation_traceparent(attributes)?, tracestate(attributes))
    }

    /// Returns the hop of a span that has started the trace of a message.
    pub fn first(span: &ActiveSpan) -> Self {
        Self { traceparent: span.traceparent(), tracestate: None, link: span.context() }
    }

    /// Returns the hop of a later span that has not changed the message.
    #[must_use]
    pub fn followed_by(self, traceparent: String) -> Self {
        Self { traceparent, ..self }
    }

    /// The context in the message.
    pub const fn link(&self) -> TraceContext {
        self.link
    }

    /// Returns true if the running task belongs to the trace of the message.
    pub(crate) fn is_in_current_trace(&self) -> bool {
        trace::current().is_some_and(|current| current.trace_id == self.link.trace_id)
    }

    /// Makes `span` the next hop. Call it before setting attributes, which it discards.
    pub fn child(&self, span: Span) -> Span {
        span.remote_parent(&self.traceparent, self.tracestate.as_deref()).link(self.link)
    }
}

fn tracestate(attributes: &[(String, String)]) -> Option<&str> {
    let is_tracestate = |name: &str| matches!(name, TRACESTATE | "ce-tracestate");
    attributes.iter().find(|(name, _)| is_tracestate(name)).map(|(_, value)| value.as_str())
}

/// Makes `span` a child of the span that created a message, if the message has a trace context.
pub fn child_of_message(span: Span, envelope: &Envelope) -> Span {
    let Some(traceparent) = creation_traceparent(&envelope.attributes) else { return span };
    span.remote_parent(traceparent, tracestate(&envelope.attributes))
}

/// Makes the span with this `traceparent` the previous hop of a message. An attribute of that name
/// that is invalid or belongs to another trace is the publisher's data, and stays.
pub(crate) fn advance(envelope: &mut Envelope, traceparent: String) {
    let trace_id = |text: &str| text.parse().ok().map(|context: TraceContext| context.trace_id);
    let attributes = &mut envelope.attributes;
    if creation_traceparent(attributes).is_some_and(|own| trace_id(own) != trace_id(&traceparent)) {
        return;
    }
    match attributes.iter_mut().find(|(name, _)| name == TRACEPARENT) {
        Some((_, value)) => *value = traceparent,
        None => attributes.push((TRACEPARENT.to_owned(), traceparent)),
    }
}

/// Makes `span` the previous hop of a message, if it is recorded.
pub(crate) fn advance_to(envelope: &mut Envelope, span: &mut OperationSpan) {
    if let Some(span) = span.recorded() {
        advance(envelope, span.traceparent());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = "00-0af7651916cd43dd8448eb211c80319c-1111111111111111-01";
    const NEXT: &str = "00-0af7651916cd43dd8448eb211c80319c-2222222222222222-01";
    const FOREIGN: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-1111111111111111-01";

    fn advanced(attributes: &[(&str, &str)]) -> Vec<String> {
        let mut envelope = Envelope::default();
        envelope
            .attributes
            .extend(attributes.iter().map(|&(name, value)| (name.into(), value.into())));
        advance(&mut envelope, NEXT.to_owned());
        envelope.attributes.into_iter().map(|(_, value)| value).collect()
    }

    #[test]
    fn advance_changes_only_traceparent_of_same_trace() {
        assert_eq!(advanced(&[]), [NEXT]);
        assert_eq!(advanced(&[(TRACEPARENT, OWN), (TRACESTATE, "a=b")]), [NEXT, "a=b"]);
        assert_eq!(advanced(&[("ce-traceparent", OWN)]), [OWN, NEXT]);
        assert_eq!(advanced(&[(TRACEPARENT, FOREIGN)]), [FOREIGN]);
        assert_eq!(advanced(&[(TRACEPARENT, "invalid")]), ["invalid"]);
    }
}
