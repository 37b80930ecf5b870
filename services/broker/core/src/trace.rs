//! Messaging spans, by the OpenTelemetry semantic conventions.
//!
//! Receive and settle spans are internal: the consumer is the client that calls the broker, and
//! another kind would add a second broker to service graphs.

use chassis::config::Correlation;
use chassis::operation_span::{KEY, OperationSpan};
use messaging::frame::Envelope;
use messaging::ids::Name;
use telemetry::trace::{self, MAX_LINKS, Span, Value};

use crate::encoding::message::{NewMessage, creation_context, creation_traceparent};
use crate::error::MessageError;

const SYSTEM: &str = "quartet";
const MESSAGE_COUNT: &str = "messaging.batch.message_count";
const ROUTING_KEY: &str = "messaging.rabbitmq.destination.routing_key";

/// A topic, a queue, or a subscription of a topic.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Destination<'a> {
    name: &'a Name,
    subscription: Option<&'a Name>,
}

impl<'a> Destination<'a> {
    pub(crate) const fn named(name: &'a Name) -> Self {
        Self { name, subscription: None }
    }

    pub(crate) const fn subscription(topic: &'a Name, subscription: &'a Name) -> Self {
        Self { name: topic, subscription: Some(subscription) }
    }

    /// Adds the destination and the operation's name and type to `span`.
    fn describe(self, span: Span, operation: &'static str, kind: &'static str) -> Span {
        let span = span
            .subject(self.name.as_str())
            .attr("messaging.system", Value::constant(SYSTEM))
            .attr("messaging.operation.name", Value::constant(operation))
            .attr("messaging.operation.type", Value::constant(kind))
            .attr("messaging.destination.name", self.name.as_str());
        match self.subscription {
            Some(name) => span.attr("messaging.destination.subscription.name", name.as_str()),
            None => span,
        }
    }
}

/// The span of a publish or send. It links the messages that have their own creation context.
pub(crate) fn publish<'a>(
    destination: &Name,
    messages: impl ExactSizeIterator<Item = &'a NewMessage> + Clone,
) -> OperationSpan {
    OperationSpan::child(|| {
        // A request-reply call polls for an earlier reply before it sends.
        trace::mark_active();
        // This span is the producer only of messages without a creation context.
        let is_producer = messages.clone().any(|message| message.creation_context().is_none());
        let span = if is_producer { Span::producer("publish") } else { Span::internal("publish") };
        let mut span = Destination::named(destination).describe(span, "publish", "send");
        if messages.len() > 1 {
            span = span.attr(MESSAGE_COUNT, messages.len());
        } else if trace::records_keys()
            && let Some(key) = messages.clone().find_map(|message| message.key.as_ref())
        {
            span = span.attr(KEY, key);
        }
        messages.filter_map(NewMessage::creation_context).fold(span, Span::link)
    })
}

/// The span of one message that is published to an exchange.
pub(crate) fn publish_routed(exchange: &Name, key: &str, message: &NewMessage) -> OperationSpan {
    let mut span = publish(exchange, std::iter::once(message));
    if let Some(span) = span.recorded().filter(|_| trace::records_keys()) {
        span.set(ROUTING_KEY, key.to_owned());
    }
    span
}

/// The span of one message that the default exchange sends to the queue that `key` names.
pub(crate) fn publish_by_name(namespace: &str, key: &str, message: &NewMessage) -> OperationSpan {
    match trace::is_recorded().then(|| Name::extended([namespace, key].concat())) {
        Some(Ok(queue)) => publish(&queue, std::iter::once(message)),
        _ => OperationSpan::child(|| Span::producer("publish")),
    }
}

/// Starts `span` as that of a live message that a capture stores.
pub(crate) fn capture(span: Span, destination: &Name, subject: &str) -> OperationSpan {
    let mut span = Destination::named(destination).describe(span, "capture", "send");
    if trace::records_keys() {
        span = span.attr(KEY, subject);
    }
    OperationSpan::start(span)
}

/// The span of a batch that a subscription forwards. No request causes it, so it has no parent.
pub(crate) fn forward<'a>(
    from: Destination<'_>,
    exchange: &Name,
    envelopes: impl ExactSizeIterator<Item = &'a Envelope>,
) -> Span {
    let span = Span::internal("forward");
    if !span.is_recorded() {
        return span;
    }
    let span = from
        .describe(span, "forward", "process")
        .attr("quartet.exchange", exchange.as_str())
        .attr(MESSAGE_COUNT, envelopes.len());
    let contexts = envelopes.filter_map(|envelope| creation_context(&envelope.attributes));
    contexts.take(MAX_LINKS).fold(span, Span::link)
}

/// The span of a receive or pull. Its request is idle until [`received`] reports a message.
pub(crate) fn receive(from: Destination<'_>) -> OperationSpan {
    trace::mark_idle();
    OperationSpan::child(|| receive_span(Span::internal("receive"), from))
}

/// Keeps the trace of a poll, also on the peer that serves it, if the poll has found any messages.
pub(crate) fn found(messages: usize) {
    if messages > 0 {
        trace::mark_active();
    }
}

fn receive_span(span: Span, from: Destination<'_>) -> Span {
    from.describe(span, "receive", "receive")
}

/// Links a receive span to the creation contexts of its messages. With [`Correlation::Parent`], it
/// also adds a span to the trace of each publisher.
pub(crate) fn received<'a>(
    span: &mut OperationSpan,
    correlation: Correlation,
    from: Destination<'_>,
    envelopes: impl ExactSizeIterator<Item = &'a Envelope>,
) {
    let Some(span) = span.recorded() else { return };
    found(envelopes.len());
    span.set(MESSAGE_COUNT, envelopes.len());
    for envelope in envelopes.take(MAX_LINKS) {
        let Some(context) = creation_context(&envelope.attributes) else { continue };
        span.link(context);
        if correlation == Correlation::Parent {
            let joined = child_of_message(Span::internal("receive"), envelope);
            receive_span(joined, from).link(span.context()).start().end();
        }
    }
}

/// Records a batch of messages for registered consumers. No request causes it, so it has no parent.
pub(crate) fn delivered<'a>(
    correlation: Correlation,
    from: Destination<'_>,
    envelopes: impl ExactSizeIterator<Item = &'a Envelope>,
) {
    let mut span = OperationSpan::start(receive_span(Span::internal("receive"), from));
    received(&mut span, correlation, from, envelopes);
    span.succeed();
}

/// The span of storing `count` acks of registered consumers. It has no parent.
pub(crate) fn acknowledge(on: Destination<'_>, count: usize) -> OperationSpan {
    let span = on.describe(Span::internal("ack"), "ack", "settle");
    OperationSpan::start(span.attr(MESSAGE_COUNT, count))
}

/// The span of a webhook delivery. The message's creation context is its link or its parent.
pub(crate) fn process(
    correlation: Correlation,
    from: Destination<'_>,
    envelope: &Envelope,
) -> Span {
    let span = Span::consumer("process");
    let span = match correlation {
        Correlation::Parent => child_of_message(span, envelope),
        Correlation::Link => match creation_context(&envelope.attributes) {
            Some(context) => span.link(context),
            None => span,
        },
    };
    let span = from.describe(span, "process", "process");
    match envelope.key.as_ref().filter(|_| trace::records_keys()) {
        Some(key) => span.attr(KEY, key),
        None => span,
    }
}

/// Makes `span` a child of the span that created a message, if the message has a trace context.
pub fn child_of_message(span: Span, envelope: &Envelope) -> Span {
    let Some(traceparent) = creation_traceparent(&envelope.attributes) else { return span };
    let is_tracestate = |name: &str| matches!(name, api::headers::TRACESTATE | "ce-tracestate");
    let tracestate = envelope.attributes.iter().find(|(name, _)| is_tracestate(name));
    span.remote_parent(traceparent, tracestate.map(|(_, value)| value.as_str()))
}

/// The span of an ack, nack or extend of `count` deliveries.
pub(crate) fn settle(operation: &'static str, on: Destination<'_>, count: usize) -> OperationSpan {
    OperationSpan::child(|| {
        on.describe(Span::internal(operation), operation, "settle").attr(MESSAGE_COUNT, count)
    })
}

/// The span of moving messages into a dead-letter queue. No request causes the move, so it has no parent.
pub(crate) fn dead_letter<'a>(
    source: &str,
    target: &Name,
    envelopes: impl ExactSizeIterator<Item = &'a Envelope>,
) -> Span {
    let mut span = Span::internal("dead-letter");
    if span.is_recorded() {
        span = Destination::named(target)
            .describe(span, "dead-letter", "send")
            .attr("quartet.dead_letter.source", source)
            .attr(MESSAGE_COUNT, envelopes.len());
        span = envelopes
            .filter_map(|envelope| creation_context(&envelope.attributes))
            .fold(span, Span::link);
    }
    span
}

/// The span of the markers of a transaction that its producer has not ended. It has no parent.
pub(crate) fn abort_transaction(transactional_id: &str, reason: &'static str) -> OperationSpan {
    let span = Span::internal("abort transaction")
        .attr("messaging.system", Value::constant("kafka"))
        .attr("quartet.kafka.transactional_id", transactional_id)
        .attr("quartet.kafka.transaction.outcome", Value::constant(reason));
    OperationSpan::start(span)
}

/// The span of one step of a relocation. No request causes it, so it has no parent.
pub(crate) fn relocate(destination: &Name) -> Span {
    Span::internal("relocate")
        .subject(destination.as_str())
        .attr("messaging.system", Value::constant(SYSTEM))
        .attr("messaging.operation.name", Value::constant("relocate"))
        .attr("messaging.destination.name", destination.as_str())
}

/// Adds the number of messages and the size of the new log entries to the span of a relocation.
pub(crate) fn relocated(span: &mut OperationSpan, messages: u64, bytes: u64) {
    if let Some(span) = span.recorded() {
        span.set(MESSAGE_COUNT, messages);
        span.set("quartet.relocation.bytes", bytes);
    }
}

/// The span of one pass of the cleaner. No request causes it, so it has no parent.
pub(crate) fn clean(topic: &Name, partition: u32) -> Span {
    Span::internal("clean")
        .subject(topic.as_str())
        .attr("messaging.system", Value::constant(SYSTEM))
        .attr("messaging.operation.name", Value::constant("clean"))
        .attr("messaging.destination.name", topic.as_str())
        .attr("messaging.destination.partition.id", partition.to_string())
}

/// Describes a Durable Streams request on its server span.
pub fn stream_request(operation: &'static str, path: &str) {
    if !trace::is_recorded() {
        return;
    }
    trace::annotate_request("messaging.system", Value::constant(SYSTEM));
    trace::annotate_request("messaging.operation.name", Value::constant(operation));
    trace::annotate_request("messaging.destination.name", path);
    let kind = match operation {
        "append" => "send",
        "read" => "receive",
        _ => return,
    };
    trace::annotate_request("messaging.operation.type", Value::constant(kind));
}

/// Ends a span with the outcome of its operation.
pub(crate) fn finish<T>(span: OperationSpan, result: &Result<T, MessageError>) {
    match result {
        Ok(_) => span.succeed(),
        Err(error) => span.fail(error.code(), error),
    }
}

/// Ends the span of a peer call. A broker that does not lead or host the group only redirects the
/// caller, whose own span fails if no broker executes the operation.
pub(crate) fn finish_peer_call<T>(mut span: OperationSpan, result: &Result<T, MessageError>) {
    match result {
        Err(error) if error.is_retryable() => {
            if let Some(span) = span.recorded() {
                span.set(trace::PROBLEM_CODE, error.code().as_str());
            }
            span.succeed();
        }
        _ => finish(span, result),
    }
}
