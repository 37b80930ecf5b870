//! Messaging spans, by the OpenTelemetry semantic conventions.
//!
//! A span that handles one message is a child of the message's previous [`Hop`], so that one message is
//! one trace. A span that handles a batch links to its messages instead.
//!
//! Receive and settle spans are internal: the consumer is the client that calls the broker, and
//! another kind would add a second broker to service graphs.

mod delivery;
mod hop;
mod pending;
mod tracer;

use api::problem::Code;
use chassis::operation_span::{KEY, OperationSpan};
use messaging::frame::Envelope;
use messaging::ids::Name;
use telemetry::trace::{self, MAX_LINKS, Span, Value};

use crate::encoding::generated_name::GeneratedName;
use crate::encoding::message::{NewMessage, creation_context};
use crate::error::MessageError;
pub(crate) use delivery::{
    PendingReceive, delivered, fanned_out, found, process, read, settle, settle_for_consumers,
};
pub use hop::{Hop, child_of_message};
pub(crate) use hop::{advance, advance_to};
pub use pending::{HopLookup, LateLookups, PendingSpan, StartSpan};
pub use tracer::{DeliveryKey, MessageTracer};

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
        if !span.is_recorded() {
            return span;
        }
        let span = span
            .subject(span_subject(self.name.as_str()))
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
    tracer: &MessageTracer,
    destination: &Name,
    messages: impl ExactSizeIterator<Item = &'a NewMessage> + Clone,
) -> OperationSpan {
    if tracer.joins_messages()
        && messages.len() == 1
        && let Some(message) = messages.clone().next()
        && let Some(span) = publish_in_trace_of(message, destination)
    {
        return span;
    }
    OperationSpan::child(|| {
        // A request-reply call polls for an earlier reply before it sends.
        trace::mark_active();
        send_span("publish", destination, &messages.collect::<Vec<_>>())
    })
}

/// The span of a publish whose message has a trace context although its request has none, as with SQS.
fn publish_in_trace_of(message: &NewMessage, destination: &Name) -> Option<OperationSpan> {
    let hop = Hop::of(&message.attributes).filter(|hop| !hop.is_in_current_trace())?;
    trace::mark_recorded_in(hop.link().trace_id);
    if trace::is_recorded() && !trace::is_idle() {
        return None;
    }
    let span = hop.child(Span::internal("publish"));
    Some(OperationSpan::start(describe_send(span, "publish", destination, &[message])))
}

fn send_span(operation: &'static str, destination: &Name, messages: &[&NewMessage]) -> Span {
    // This span is the producer only of messages without a creation context.
    let is_producer = messages.iter().any(|message| message.creation_context().is_none());
    let span = if is_producer { Span::producer(operation) } else { Span::internal(operation) };
    let span = describe_send(span, operation, destination, messages);
    messages.iter().filter_map(|message| message.creation_context()).fold(span, Span::link)
}

fn describe_send(
    span: Span,
    operation: &'static str,
    destination: &Name,
    messages: &[&NewMessage],
) -> Span {
    let span = Destination::named(destination).describe(span, operation, "send");
    match messages {
        [NewMessage { key: Some(key), .. }] if trace::records_keys() => span.attr(KEY, key),
        [] | [_] => span,
        _ => span.attr(MESSAGE_COUNT, messages.len()),
    }
}

/// The span of routing one message through an exchange, below the listener's span of its publish.
pub(crate) fn route(exchange: &Name, key: &str, message: &NewMessage) -> OperationSpan {
    let mut span = OperationSpan::child(|| send_span("route", exchange, &[message]));
    if let Some(span) = span.recorded().filter(|_| trace::records_keys()) {
        span.set(ROUTING_KEY, key.to_owned());
    }
    span
}

/// Like [`route`], for a message that the default exchange sends to the queue that `key` names.
pub(crate) fn route_by_name(namespace: &str, key: &str, message: &NewMessage) -> OperationSpan {
    OperationSpan::child(|| match Name::extended([namespace, key].concat()) {
        Ok(queue) => send_span("route", &queue, &[message]),
        Err(_) => Span::producer("route"),
    })
}

/// Returns the name of a queue as the name of a span has it. All server-named queues share one.
pub fn span_subject(queue: &str) -> &str {
    if GeneratedName::parse(queue).is_some() { "amq.gen" } else { queue }
}

/// Starts `span` as that of a live message that a capture stores.
pub(crate) fn capture(span: Span, destination: &Name, subject: &str) -> OperationSpan {
    let mut span = Destination::named(destination).describe(span, "capture", "send");
    if trace::records_keys() {
        span = span.attr(KEY, subject);
    }
    OperationSpan::start(span)
}

/// Starts to describe a span that moves `envelopes`: the next hop of one message, or a span with links.
fn move_span(tracer: &MessageTracer, operation: &'static str, envelopes: &[&Envelope]) -> Span {
    let mut span = Span::internal(operation);
    if let [envelope] = envelopes
        && let Some(hop) = tracer.previous_hop(envelope)
    {
        span = hop.child(span);
    } else if span.is_recorded() {
        let contexts =
            envelopes.iter().filter_map(|envelope| creation_context(&envelope.attributes));
        span = contexts.take(MAX_LINKS).fold(span, Span::link);
    }
    span.attr(MESSAGE_COUNT, envelopes.len())
}

/// The span of the messages that a subscription forwards.
pub(crate) fn forward(
    tracer: &MessageTracer,
    from: Destination<'_>,
    exchange: &Name,
    envelopes: &[&Envelope],
) -> Span {
    from.describe(move_span(tracer, "forward", envelopes), "forward", "process")
        .attr("quartet.exchange", exchange.as_str())
}

/// The span in which an exchange routes one forwarded message and stores its copies.
pub(crate) fn publish_forwarded(exchange: &Name, forward: &Hop) -> OperationSpan {
    let span = forward.child(Span::internal("publish"));
    OperationSpan::start(Destination::named(exchange).describe(span, "publish", "send"))
}

/// The span of moving messages into a dead-letter queue or exchange.
pub(crate) fn dead_letter(
    tracer: &MessageTracer,
    source: &str,
    target: &Name,
    envelopes: &[&Envelope],
) -> Span {
    Destination::named(target)
        .describe(move_span(tracer, "dead-letter", envelopes), "dead-letter", "send")
        .attr("quartet.dead_letter.source", source)
}

/// The span of moving messages out of the dead-letter queue `source`.
pub(crate) fn redrive(
    tracer: &MessageTracer,
    source: &Name,
    target: &Name,
    envelopes: &[&Envelope],
) -> OperationSpan {
    let span = Destination::named(target)
        .describe(move_span(tracer, "redrive", envelopes), "redrive", "send")
        .attr("quartet.redrive.source", source.as_str());
    OperationSpan::start(span)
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

/// Ends the span of a peer call.
pub(crate) fn finish_peer_call<T>(span: OperationSpan, result: &Result<T, MessageError>) {
    Outcome::of_peer_call(result.as_ref().err()).end(span);
}

/// The outcome of an operation, for a span that may end after the operation has returned.
pub(crate) enum Outcome {
    Succeeded,
    Redirected(Code),
    Failed(Code, String),
}

impl Outcome {
    pub(crate) fn of(error: Option<&MessageError>) -> Self {
        error.map_or(Self::Succeeded, |error| Self::Failed(error.code(), error.to_string()))
    }

    /// A broker that does not lead or host the group only redirects the caller, whose own span fails
    /// if no broker executes the operation.
    pub(crate) fn of_peer_call(error: Option<&MessageError>) -> Self {
        match error {
            Some(error) if error.is_retryable() => Self::Redirected(error.code()),
            _ => Self::of(error),
        }
    }

    pub(crate) fn end(self, mut span: OperationSpan) {
        match self {
            Self::Succeeded => span.succeed(),
            Self::Redirected(code) => {
                if let Some(span) = span.recorded() {
                    span.set(trace::PROBLEM_CODE, code.as_str());
                }
                span.succeed();
            }
            Self::Failed(code, message) => span.fail(code, message),
        }
    }
}

impl PendingSpan {
    /// Ends the span of a peer call.
    pub(crate) fn finish_peer_call(self, late: &LateLookups, error: Option<&MessageError>) {
        let outcome = Outcome::of_peer_call(error);
        self.finish(late, move |span| outcome.end(span));
    }
}
