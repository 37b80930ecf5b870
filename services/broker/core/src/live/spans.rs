//! The spans of live messages.
//!
//! A message on a connection has spans only if its `traceparent` header is sampled, because a span
//! costs more than a delivery. No span has the subject in its name, and none records an inbox.

use api::headers::TRACESTATE;
use chassis::operation_span::OperationSpan;
use messaging::live::{MAX_SUBJECT_BYTES, is_inbox};
use telemetry::trace::{self, ActiveSpan, BAGGAGE, Span, TraceContext, Value};

use super::headers::{self, Builder, TRACEPARENT};
use super::{Message, PublishError, RequestError};

fn describe(
    span: Span,
    operation: &'static str,
    kind: &'static str,
    message: &Message<'_>,
) -> Span {
    let span = span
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
