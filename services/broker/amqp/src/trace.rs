//! The server spans of the listener. The core adds the spans of storing, receiving and settling.

use amqp::session::Publish;
use amqp::{Exception, Value as FieldValue};
use futures_util::FutureExt as _;
use telemetry::trace::{self, ActiveSpan, InSpan as _, PROBLEM_CODE, Span, Value};

use crate::client::{Client, Endpoints};

const DESTINATION: &str = "messaging.destination.name";
/// The name of the default exchange in spans, by OpenTelemetry's conventions for RabbitMQ.
const DEFAULT_EXCHANGE: &str = "amq.default";

fn describe_connection(span: Span, endpoints: Endpoints, operation: &'static str) -> Span {
    span.attr("quartet.protocol", Value::constant("amqp"))
        .attr("messaging.system", Value::constant("rabbitmq"))
        .attr("messaging.operation.name", Value::constant(operation))
        .attr("client.address", endpoints.client.ip().to_canonical())
        .attr("client.port", endpoints.client.port())
        .attr("server.address", endpoints.server.ip().to_canonical())
        .attr("server.port", endpoints.server.port())
}

fn describe(span: Span, client: &Client, operation: &'static str) -> Span {
    describe_connection(span, client.endpoints, operation)
        .attr("messaging.client.id", client.name.as_str())
        .attr("quartet.amqp.vhost", client.virtual_host.name())
}

/// Starts the span of a method that concerns the queue or exchange `destination`.
pub(crate) fn method(client: &Client, name: &'static str, destination: &str) -> ActiveSpan {
    let span = Span::server(name);
    if !span.is_recorded() {
        return span.start();
    }
    describe(span, client, name).attr(DESTINATION, destination).start()
}

/// Starts the span of a commit. Its publishes and settlements are in the traces of their messages.
pub(crate) fn commit(client: &Client, messages: usize, settlements: usize) -> ActiveSpan {
    let span = Span::server("tx.commit");
    if !span.is_recorded() {
        return span.start();
    }
    describe(span, client, "tx.commit")
        .attr("messaging.batch.message_count", messages)
        .attr("quartet.amqp.settlements", settlements)
        .start()
}

/// Starts the span of a publish, which continues the trace in the message's headers.
pub(crate) fn publish(client: &Client, message: &Publish) -> ActiveSpan {
    let mut span = Span::server("publish");
    if let Some(headers) = &message.properties.headers
        && let Some(parent) = headers.get(api::headers::TRACEPARENT)
        && let Some(parent) = parent.as_str()
    {
        let state = headers.get(api::headers::TRACESTATE);
        span = span.remote_parent(parent, state.as_ref().and_then(FieldValue::as_str));
    }
    if !span.is_recorded() {
        return span.start();
    }
    // The default exchange passes a message to the queue that its routing key names.
    let (exchange, subject) = match message.method.exchange.as_str() {
        "" => (DEFAULT_EXCHANGE, queue_subject(client, message.method.routing_key.as_str())),
        exchange => (exchange, exchange),
    };
    span = describe(span.subject(subject), client, "publish")
        .attr("messaging.operation.type", Value::constant("send"))
        .attr(DESTINATION, exchange)
        .attr("messaging.message.body.size", message.body.len());
    if trace::records_keys() {
        let routing_key = message.method.routing_key.as_str();
        span = span.attr("messaging.rabbitmq.destination.routing_key", routing_key);
    }
    span.start()
}

/// Returns the word for a queue in the name of a span. Any other routing key stays out of the name.
fn queue_subject<'a>(client: &Client, routing_key: &'a str) -> &'a str {
    let queue = [client.virtual_host.namespace(), routing_key].concat();
    if client.broker().node.directory().queues.contains_key(queue.as_str()) {
        broker_core::trace::span_subject(routing_key)
    } else {
        DEFAULT_EXCHANGE
    }
}

/// Runs `work` with `span` as the parent of its spans.
pub(crate) fn within<T>(span: &ActiveSpan, work: impl FnOnce() -> T) -> T {
    async { work() }.in_span(span).now_or_never().expect("the future does not wait")
}

/// Records an error that belongs to no other span, such as a failed login or a malformed frame.
pub(crate) fn failure(endpoints: Endpoints, operation: &'static str, exception: &Exception) {
    let span = Span::server(operation);
    if span.is_recorded() {
        fail(&mut describe_connection(span, endpoints, operation).start(), exception);
    }
}

pub(crate) fn fail(span: &mut ActiveSpan, exception: &Exception) {
    let name = exception.code.name();
    span.set(PROBLEM_CODE, Value::constant(name));
    span.set("quartet.amqp.reply_code", exception.code.number());
    span.fail_with(name, exception);
}
