//! The spans of live messages.
//!
//! A span costs more than a delivery, so a message on a connection has spans only if its `traceparent`
//! header is sampled, or if it has none and is captured. No span records an inbox.

use api::headers::TRACESTATE;
use chassis::operation_span::OperationSpan;
use messaging::live::{MAX_SUBJECT_BYTES, is_inbox};
use telemetry::trace::{self, ActiveSpan, BAGGAGE, Span, TraceContext, Value};

use super::headers::{self, Builder, TRACEPARENT};
use super::{Message, PublishError, RequestError};
use crate::trace::Hop;

/// The length from which a token with a digit is taken for an ID.
const MIN_ID_BYTES: usize = 8;
/// Maximum length of a subject in the name of a span.
const MAX_NAMED_BYTES: usize = 128;

/// Appends `subject` to the name of a span, unless it is an inbox.
pub fn name_span(span: Span, subject: &[u8]) -> Span {
    if !span.is_recorded() || is_inbox(subject) {
        return span;
    }
    span.subject(&without_ids(&String::from_utf8_lossy(
        &subject[..subject.len().min(MAX_NAMED_BYTES)],
    )))
}

/// Replaces the tokens that look like IDs with `*`, so that the names of spans stay a small set.
fn without_ids(subject: &str) -> String {
    let is_id = |token: &str| {
        let digits = token.bytes().filter(u8::is_ascii_digit).count();
        digits > 0 && (digits == token.len() || token.len() >= MIN_ID_BYTES)
    };
    let tokens: Vec<_> =
        subject.split('.').map(|token| if is_id(token) { "*" } else { token }).collect();
    tokens.join(".")
}

fn describe(
    span: Span,
    operation: &'static str,
    kind: &'static str,
    message: &Message<'_>,
) -> Span {
    let span = name_span(span, message.subject)
        .attr("messaging.system", Value::constant("quartet"))
        .attr("messaging.operation.name", Value::constant(operation))
        .attr("messaging.operation.type", Value::constant(kind))
        .attr("messaging.message.body.size", message.payload.len());
    if is_inbox(message.subject) {
        return span.attr("messaging.destination.temporary", true);
    }
    let subject = message.subject.get(..MAX_SUBJECT_BYTES).unwrap_or(message.subject);
    span.attr("messaging.destination.name", String::from_utf8_lossy(subject).into_owned())
}

/// Returns an internal span under the message's creation context, if that is sampled.
pub(super) fn child_of_sampled(name: &'static str, message: &Message<'_>) -> Option<Span> {
    let traceparent = headers::get(message.headers, TRACEPARENT)?;
    if !TraceContext::parse(traceparent.as_bytes()).ok()?.sampled {
        return None;
    }
    let tracestate = headers::get(message.headers, TRACESTATE);
    Some(Span::internal(name).remote_parent(traceparent, tracestate)).filter(Span::is_recorded)
}

/// Returns the parent of the spans that capture a message, unless its context is not sampled. A message
/// without a context starts a trace here.
pub(super) fn publish_hop(message: &Message<'_>) -> Option<Hop> {
    let Some(traceparent) = headers::get(message.headers, TRACEPARENT) else {
        let mut span = Span::producer("publish");
        if span.is_recorded() {
            span = describe(span, "publish", "send", message);
        }
        return Some(Hop::first(&span.start()));
    };
    let tracestate = headers::get(message.headers, TRACESTATE);
    let hop = Hop::new(traceparent, tracestate).filter(|hop| hop.link().sampled)?;
    match trace::traceparent().filter(|_| trace::is_recorded() && hop.is_in_current_trace()) {
        Some(publish) => Some(hop.followed_by(publish)),
        None => Some(hop),
    }
}

/// Starts the span of delivering another broker's message, if its creation context is sampled.
pub(super) fn deliver_sampled(message: &Message<'_>) -> Option<ActiveSpan> {
    let span = child_of_sampled("deliver", message)?;
    Some(describe(span, "deliver", "receive", message).start())
}

/// Starts the span of the `publish` or `request` that the current HTTP request performs.
pub(super) fn call(operation: &'static str, message: &Message<'_>) -> OperationSpan {
    OperationSpan::child(|| {
        // This span is the producer only of a message without a creation context.
        let span = match headers::trace_context(message.headers) {
            Some(context) => Span::internal(operation).link(context),
            None => Span::producer(operation),
        };
        describe(span, operation, "send", message)
    })
}

/// Returns `block` with the context of `span`, or `None` if it has its own.
pub(super) fn with_context(block: &[u8], span: &OperationSpan) -> Option<Vec<u8>> {
    if headers::get(block, TRACEPARENT).is_some() {
        return None;
    }
    let mut builder = Builder::from_block(block);
    builder.push(TRACEPARENT, &span.traceparent()?).ok()?;
    for (name, value) in [(TRACESTATE, trace::tracestate()), (BAGGAGE, trace::baggage())] {
        if let Some(value) = value.filter(|_| headers::get(block, name).is_none()) {
            builder.push(name, &value).ok()?;
        }
    }
    Some(builder.finish())
}

pub(super) fn finish_publish(mut span: OperationSpan, result: &Result<bool, PublishError>) {
    match result {
        Ok(is_matched) => {
            if let Some(span) = span.recorded() {
                span.set("quartet.live.matched", *is_matched);
            }
            span.succeed();
        }
        Err(error) => span.fail(error.code(), error),
    }
}

pub(super) fn finish_request<T>(span: OperationSpan, result: &Result<T, RequestError>) {
    match result {
        Ok(_) => span.succeed(),
        Err(error) => span.fail(error.code(), error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn span_name_omits_ids_of_subject() {
        assert_eq!(without_ids("orders.v1.eu-1.new"), "orders.v1.eu-1.new");
        assert_eq!(without_ids("orders.42.paid"), "orders.*.paid");
        assert_eq!(without_ids("users.0b0e7a52-6f0c-4d5e.notifications"), "users.*.notifications");
    }
}
