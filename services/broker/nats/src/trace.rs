//! The server spans of the listener. The core adds the spans of routing and capturing a message.

use broker_core::live::{self, headers};
use futures_util::FutureExt as _;
use messaging::live::is_inbox;
use nats::{ServerError, Subscribe};
use telemetry::trace::{ActiveSpan, InSpan as _, PROBLEM_CODE, Span, Value};

use crate::client::Client;

const DESTINATION: &str = "messaging.destination.name";

fn describe(span: Span, client: &Client, operation: &'static str) -> Span {
    span.attr("quartet.protocol", Value::constant("nats"))
        .attr("messaging.system", Value::constant("nats"))
        .attr("messaging.operation.name", Value::constant(operation))
        .attr("client.address", client.address.ip().to_canonical())
        .attr("client.port", client.address.port())
        .attr("server.address", client.local_address.ip().to_canonical())
        .attr("server.port", client.local_address.port())
}

/// Starts the span of a publish, if the message has a sampled trace context.
pub(crate) fn publish(
    client: &Client,
    client_name: &str,
    message: &live::Message<'_>,
) -> Option<ActiveSpan> {
    let parent = headers::get(message.headers, api::headers::TRACEPARENT)?;
    if !headers::trace_context(message.headers)?.sampled {
        return None;
    }
    let state = headers::get(message.headers, api::headers::TRACESTATE);
    let span = Span::server("publish").remote_parent(parent, state);
    if !span.is_recorded() {
        return None;
    }
    let span = describe(span, client, "publish")
        .attr("messaging.client.id", client_name)
        .attr("messaging.operation.type", Value::constant("send"))
        .attr("messaging.message.body.size", message.payload.len());
    // The name of an inbox would let a reader of the trace subscribe to it.
    if is_inbox(message.subject) {
        return Some(span.attr("messaging.destination.temporary", true).start());
    }
    Some(span.attr(DESTINATION, &*String::from_utf8_lossy(message.subject)).start())
}

/// Runs `work` with `span` as the parent of its spans.
pub(crate) fn within<T>(span: &ActiveSpan, work: impl FnOnce() -> T) -> T {
    async { work() }.in_span(span).now_or_never().expect("the future does not wait")
}

/// Records a subscription. Inboxes have no span, because some clients subscribe to one per request.
pub(crate) fn subscribe(client: &Client, client_name: &str, request: Subscribe<'_>) {
    if is_inbox(request.pattern) {
        return;
    }
    let span = Span::server("subscribe");
    if !span.is_recorded() {
        return;
    }
    let mut span = describe(span, client, "subscribe")
        .attr("messaging.client.id", client_name)
        .attr(DESTINATION, &*String::from_utf8_lossy(request.pattern));
    if let Some(group) = request.group {
        span = span.attr("messaging.consumer.group.name", &*String::from_utf8_lossy(group));
    }
    drop(span.start());
}

/// Records an error, such as a failed login or a permissions violation.
pub(crate) fn failure(client: &Client, error: &ServerError) {
    let span = Span::server("connection");
    if span.is_recorded() {
        fail(&mut describe(span, client, "connection").start(), error);
    }
}

pub(crate) fn fail(span: &mut ActiveSpan, error: &ServerError) {
    span.set(PROBLEM_CODE, Value::constant(error.label()));
    span.fail_with(error.label(), error);
}
