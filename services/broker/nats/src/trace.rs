//! The server spans of the listener. The core adds the spans of routing and capturing a message.

use std::net::SocketAddr;

use broker_core::live::{self, headers};
use futures_util::FutureExt as _;
use messaging::live::is_inbox;
use nats::{ServerError, Subscribe};
use telemetry::trace::{ActiveSpan, InSpan as _, PROBLEM_CODE, Span, Value};

const DESTINATION: &str = "messaging.destination.name";

/// The two ends of a connection.
#[derive(Clone, Copy)]
pub(crate) struct Endpoints {
    pub(crate) client: SocketAddr,
    pub(crate) server: SocketAddr,
}

fn describe(span: Span, endpoints: Endpoints, operation: &'static str) -> Span {
    span.attr("quartet.protocol", Value::constant("nats"))
        .attr("messaging.system", Value::constant("nats"))
        .attr("messaging.operation.name", Value::constant(operation))
        .attr("client.address", endpoints.client.ip().to_canonical())
        .attr("client.port", endpoints.client.port())
        .attr("server.address", endpoints.server.ip().to_canonical())
        .attr("server.port", endpoints.server.port())
}

/// Starts the span of a publish, if the message has a sampled trace context.
pub(crate) fn publish(
    endpoints: Endpoints,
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
    let span = describe(live::name_span(span, message.subject), endpoints, "publish")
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
pub(crate) fn subscribe(endpoints: Endpoints, client_name: &str, request: Subscribe<'_>) {
    if is_inbox(request.pattern) {
        return;
    }
    let span = Span::server("subscribe");
    if !span.is_recorded() {
        return;
    }
    let mut span = describe(span, endpoints, "subscribe")
        .attr("messaging.client.id", client_name)
        .attr(DESTINATION, &*String::from_utf8_lossy(request.pattern));
    if let Some(group) = request.group {
        span = span.attr("messaging.consumer.group.name", &*String::from_utf8_lossy(group));
    }
    drop(span.start());
}

/// Records an error, such as a failed login or a permissions violation.
pub(crate) fn failure(endpoints: Endpoints, error: &ServerError) {
    let span = Span::server("connection");
    if span.is_recorded() {
        fail(&mut describe(span, endpoints, "connection").start(), error);
    }
}

pub(crate) fn fail(span: &mut ActiveSpan, error: &ServerError) {
    span.set(PROBLEM_CODE, Value::constant(error.label()));
    span.fail_with(error.label(), error);
}
