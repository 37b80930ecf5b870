//! The spans of delivering messages and of settling them.
//!
//! The span of a single delivery marks the moment of the handover, and omits the wait of a long poll.
//! It replaces the trace of the consumer's request, unless the consumer records that trace itself.

use std::time::Instant;

use chassis::operation_span::{KEY, OperationSpan};
use messaging::ack::AckId;
use messaging::frame::Envelope;
use messaging::ids::Name;
use telemetry::trace::{self, MAX_LINKS, Span};

use super::{
    DeliveryKey, Destination, Hop, HopLookup, MESSAGE_COUNT, MessageTracer, PendingSpan,
    child_of_message,
};
use crate::encoding::message::creation_context;
use crate::error::MessageError;

/// The messages that a consumer receives together.
type Deliveries<'a, 'b> = &'a mut dyn ExactSizeIterator<Item = (&'b AckId, &'b Envelope)>;

/// A receive or pull that waits for messages. Its request is idle until it has some.
pub(crate) struct PendingReceive<'a> {
    tracer: &'a MessageTracer,
    from: Destination<'a>,
    /// `None` if the request is not recorded.
    started: Option<Instant>,
}

impl<'a> PendingReceive<'a> {
    pub(crate) fn start(tracer: &'a MessageTracer, from: Destination<'a>) -> Self {
        trace::mark_idle();
        let started = trace::is_recorded().then(|| tokio::time::Instant::now().into_std());
        Self { tracer, from, started }
    }

    /// Records the delivery in the trace of its only message, or else in that of the request.
    pub(crate) fn succeed(self, deliveries: Deliveries<'_, '_>) {
        if !trace::may_record() {
            return;
        }
        if let Some(envelopes) = join_single(self.tracer, self.from, deliveries) {
            self.link(&envelopes).succeed();
        }
    }

    pub(crate) fn fail(self, error: &MessageError) {
        self.link(&[]).fail(error.code(), error);
    }

    /// Starts the span in the trace of the request, with links to the messages.
    pub(crate) fn link(self, envelopes: &[&Envelope]) -> OperationSpan {
        let mut span = OperationSpan::child(|| {
            let span = receive_span(Span::internal("receive"), self.from);
            self.started.into_iter().fold(span, Span::started_at)
        });
        link_batch(self.tracer, &mut span, self.from, envelopes);
        span
    }
}

/// Keeps the trace of a poll, also on the peer that serves it, if the poll has found any messages.
pub(crate) fn found(messages: usize) {
    if messages > 0 {
        trace::mark_active();
    }
}

impl MessageTracer {
    /// Like [`found`], unless the only message is going to take the delivery into its own trace.
    pub(crate) fn found(&self, messages: usize) {
        if messages > 1 || !self.joins_messages() {
            found(messages);
        }
    }
}

fn receive_span(span: Span, from: Destination<'_>) -> Span {
    from.describe(span, "receive", "receive")
}

/// Records the delivery of a single message in its trace. Returns all messages if that does not apply.
fn join_single<'a>(
    tracer: &MessageTracer,
    from: Destination<'_>,
    deliveries: Deliveries<'_, 'a>,
) -> Option<Vec<&'a Envelope>> {
    if deliveries.len() != 1 {
        return Some(remember_batch(tracer, deliveries));
    }
    let (ack_id, envelope) = deliveries.next()?;
    let Some(hop) = tracer.previous_hop(envelope) else { return Some(vec![envelope]) };
    if let Some(traceparent) = receive_after(&hop, from) {
        tracer.remember(DeliveryKey::of(ack_id), hop.followed_by(traceparent));
    }
    None
}

/// Returns the messages of a batch. It remembers the hops of the first ones that are sampled, because
/// many consumers settle each message by itself.
fn remember_batch<'a>(tracer: &MessageTracer, deliveries: Deliveries<'_, 'a>) -> Vec<&'a Envelope> {
    let mut envelopes = Vec::with_capacity(deliveries.len());
    for (ack_id, envelope) in deliveries {
        if envelopes.len() < MAX_LINKS
            && creation_context(&envelope.attributes).is_some_and(|context| context.sampled)
            && let Some(hop) = tracer.previous_hop(envelope)
        {
            tracer.remember(DeliveryKey::of(ack_id), hop);
        }
        envelopes.push(envelope);
    }
    envelopes
}

/// Records a delivery as the next hop. Returns the `traceparent` of its span, if that is recorded.
fn receive_after(hop: &Hop, from: Destination<'_>) -> Option<String> {
    let span = receive_span(in_place_of_request(hop, "receive"), from);
    span.is_recorded().then(|| span.attr(MESSAGE_COUNT, 1_usize).start().traceparent())
}

/// Creates the next hop, which stands for the current request. It links to a request that is kept.
fn in_place_of_request(hop: &Hop, operation: &'static str) -> Span {
    trace::mark_recorded_in(hop.link().trace_id);
    let request = trace::current().filter(|_| trace::is_recorded() && !trace::is_idle());
    request.into_iter().fold(hop.child(Span::internal(operation)), Span::link)
}

/// Links a receive span to its messages, and adds a span to their traces if the setting says so.
fn link_batch(
    tracer: &MessageTracer,
    span: &mut OperationSpan,
    from: Destination<'_>,
    envelopes: &[&Envelope],
) {
    let Some(span) = span.recorded() else { return };
    found(envelopes.len());
    span.set(MESSAGE_COUNT, envelopes.len());
    for envelope in envelopes.iter().take(MAX_LINKS) {
        let Some(context) = creation_context(&envelope.attributes) else { continue };
        span.link(context);
        if tracer.joins_batches() {
            let joined = child_of_message(Span::internal("receive"), envelope);
            receive_span(joined, from).link(span.context()).start().end();
        }
    }
}

/// Records a delivery to registered consumers. No request causes it, so a batch starts a trace.
pub(crate) fn delivered(
    tracer: &MessageTracer,
    from: Destination<'_>,
    deliveries: Deliveries<'_, '_>,
) {
    if !trace::may_record() {
        return;
    }
    if let Some(envelopes) = join_single(tracer, from, deliveries) {
        let mut span = OperationSpan::start(receive_span(Span::internal("receive"), from));
        link_batch(tracer, &mut span, from, &envelopes);
        span.succeed();
    }
}

/// Records that a long poll of a topic has read a single message.
pub(crate) fn read(tracer: &MessageTracer, from: Destination<'_>, envelope: &Envelope) {
    match tracer.previous_hop(envelope) {
        Some(hop) => drop(receive_after(&hop, from)),
        None => trace::mark_active(),
    }
}

/// Records that this broker passes a single message to its SSE subscribers. They share one span.
pub(crate) fn fanned_out(
    tracer: &MessageTracer,
    from: Destination<'_>,
    envelope: &Envelope,
    subscribers: u32,
) {
    if let Some(hop) = tracer.previous_hop(envelope) {
        let span = from.describe(hop.child(Span::internal("deliver")), "deliver", "receive");
        span.attr("quartet.subscribers", subscribers).start().end();
    }
}

/// The span of a webhook delivery. It links to the message, and is its next hop if the setting says so.
pub(crate) fn process(tracer: &MessageTracer, from: Destination<'_>, envelope: &Envelope) -> Span {
    let span = Span::consumer("process");
    let span = match tracer.previous_hop(envelope) {
        Some(hop) => hop.child(span),
        None => creation_context(&envelope.attributes).into_iter().fold(span, Span::link),
    };
    let span = from.describe(span, "process", "process");
    match envelope.key.as_ref().filter(|_| trace::records_keys()) {
        Some(key) => span.attr(KEY, key),
        None => span,
    }
}

/// The span of a request that settles `count` deliveries. `only` is the ID of a single one. `lookup`
/// reads the messages, if this broker has a replica of them.
pub(crate) fn settle(
    tracer: &MessageTracer,
    operation: &'static str,
    on: Destination<'_>,
    count: usize,
    only: Option<&AckId>,
    lookup: &dyn Fn() -> Option<HopLookup>,
) -> PendingSpan {
    let only = only.filter(|_| tracer.joins_messages());
    let delivery = only.and_then(|id| tracer.recall(DeliveryKey::of(id)));
    let lookup = if delivery.is_none() && trace::is_recorded() { lookup() } else { None };
    match lookup {
        Some(parent) if only.is_some() => {
            let name = on.name.clone();
            let subscription = on.subscription.cloned();
            let started = tokio::time::Instant::now().into_std();
            let start = move |hop| {
                let on = Destination { name: &name, subscription: subscription.as_ref() };
                start_settle(operation, on, count, hop, Some(started))
            };
            PendingSpan::below(parent, Box::new(start))
        }
        links => PendingSpan::new(start_settle(operation, on, count, delivery, None), links),
    }
}

fn start_settle(
    operation: &'static str,
    on: Destination<'_>,
    count: usize,
    hop: Option<Hop>,
    started: Option<Instant>,
) -> OperationSpan {
    let describe = |span| describe_settle(span, operation, on, count, started);
    match hop {
        None => OperationSpan::child(|| describe(Span::internal(operation))),
        // The consumer has continued the trace of the message, so its request is the previous hop.
        Some(hop) if hop.is_in_current_trace() => {
            OperationSpan::child(|| describe(Span::internal(operation).link(hop.link())))
        }
        Some(hop) => OperationSpan::start(describe(in_place_of_request(&hop, operation))),
    }
}

fn describe_settle(
    span: Span,
    operation: &'static str,
    on: Destination<'_>,
    count: usize,
    started: Option<Instant>,
) -> Span {
    let span = on.describe(span, operation, "settle").attr(MESSAGE_COUNT, count);
    started.into_iter().fold(span, Span::started_at)
}

/// Like [`settle`], for registered consumers. No request causes the span, so a batch starts a trace.
pub(crate) fn settle_for_consumers(
    tracer: &MessageTracer,
    operation: &'static str,
    queue: &Name,
    ids: &[AckId],
    lookup: &dyn Fn() -> Option<HopLookup>,
) -> PendingSpan {
    let count = ids.len();
    let is_single = count == 1 && tracer.joins_messages();
    let delivery = if is_single { tracer.recall(DeliveryKey::of(&ids[0])) } else { None };
    let span = Span::internal(operation);
    let lookup = if delivery.is_none() && span.is_recorded() { lookup() } else { None };
    let start = move |queue: &Name, hop: Option<Hop>, started| {
        let span = match hop {
            Some(hop) => hop.child(span),
            None => span,
        };
        let on = Destination::named(queue);
        OperationSpan::start(describe_settle(span, operation, on, count, started))
    };
    match lookup {
        Some(parent) if is_single => {
            let queue = queue.clone();
            let started = tokio::time::Instant::now().into_std();
            PendingSpan::below(parent, Box::new(move |hop| start(&queue, hop, Some(started))))
        }
        links => {
            let links = links.map(|read| or_remembered(read, tracer, ids));
            PendingSpan::new(start(queue, delivery, None), links)
        }
    }
}

/// Uses the remembered hops if `read` finds none, as on a replica that lags or has applied the ack.
fn or_remembered(read: HopLookup, tracer: &MessageTracer, ids: &[AckId]) -> HopLookup {
    let keys = ids.iter().take(MAX_LINKS).map(DeliveryKey::of);
    let remembered = keys.filter_map(|key| tracer.recall(key)).collect();
    Box::pin(async move {
        let hops = read.await;
        if hops.is_empty() { remembered } else { hops }
    })
}

#[cfg(test)]
mod tests {
    use chassis::config::MessagingSettings;
    use futures_util::FutureExt as _;
    use telemetry::trace::TraceContext;

    use super::*;

    #[test]
    fn batch_links_to_remembered_hops_only_if_replica_has_none() {
        let tracer = MessageTracer::new(MessagingSettings::default());
        let epoch = messaging::ids::Epoch(1);
        let ids = [1, 2].map(|message| AckId {
            group: 1,
            subscription: 0,
            generation: 0,
            message,
            delivery: 1,
            epoch,
        });
        let hop = || Hop::new(&TraceContext::random().text(), None).unwrap();
        for id in &ids {
            tracer.remember(DeliveryKey::of(id), hop());
        }
        let count = |read: Vec<Hop>| {
            or_remembered(std::future::ready(read).boxed(), &tracer, &ids)
                .now_or_never()
                .unwrap()
                .len()
        };
        assert_eq!([count(Vec::new()), count(vec![hop()])], [2, 1]);
    }
}
