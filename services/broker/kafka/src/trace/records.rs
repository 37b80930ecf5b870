//! The spans of `Produce` and `Fetch`: `publish` and `receive`, for the records of one partition.

use broker_core::encoding::kafka::envelope;
use broker_core::encoding::message::{creation_context, creation_traceparent, is_trace_attribute};
use broker_core::topics::fetch::FetchedRecords;
use broker_core::trace::{DeliveryKey, Hop, MessageTracer, child_of_message};
use bytes::Bytes;
use chassis::operation_span::OperationSpan;
use kafka::Error;
use kafka::stored_batch::{RecordView, StoredBatch};
use messaging::frame::Envelope;
use telemetry::trace::{self, ActiveSpan, InContext, MAX_LINKS, Span, TraceContext, Value};
use tokio::time::Instant;

use super::{DESTINATION, OFFSET, OPERATION_TYPE, PARTITION, Tracer, fail, shortened};

const MESSAGE_COUNT: &str = "messaging.batch.message_count";

/// Maximum number of spans of one fetch, and of the rejected batches of one produce request.
pub(crate) const MAX_PARTITION_SPANS: usize = 128;
/// Maximum size of a rejected batch that is decompressed only to find its trace context.
const MAX_REJECTED_BATCH_BYTES: usize = 64 << 10;
/// The size of the first batches of a fetch, with and without compression, whose records get links.
const MAX_LINKED_BYTES: usize = 2 << 20;

/// A partition as the client names it. It may not exist.
#[derive(Clone, Copy)]
pub(crate) struct Partition<'a> {
    pub(crate) topic: &'a str,
    pub(crate) index: i32,
}

/// The facts about a producer's batch that its span needs.
#[derive(Default)]
pub(crate) struct BatchSummary {
    count: usize,
    /// The key of the first record, if spans may contain keys.
    first_key: Option<String>,
    /// The first records that have a trace context.
    traced: Vec<Envelope>,
}

impl BatchSummary {
    pub(crate) fn add(&mut self, envelope: Envelope) {
        if self.count == 0 && trace::records_keys() {
            self.first_key.clone_from(&envelope.key);
        }
        self.count += 1;
        if self.traced.len() < MAX_LINKS && creation_traceparent(&envelope.attributes).is_some() {
            self.traced.push(envelope);
        }
    }

    /// Like [`Self::add`], but builds an envelope only for a record that the span needs.
    pub(crate) fn add_view(&mut self, record: &RecordView<'_>) {
        let needs_key = self.count == 0 && trace::records_keys();
        if needs_key || (self.traced.len() < MAX_LINKS && has_trace_context(record)) {
            self.add(envelope(&record.to_record()));
        } else {
            self.count += 1;
        }
    }

    /// Summarizes a batch as far as it is valid.
    fn of_rejected(records: &Bytes) -> Self {
        let mut summary = Self::default();
        let batch =
            StoredBatch::new(records).and_then(|batch| batch.expand(MAX_REJECTED_BATCH_BYTES));
        if let Ok(batch) = batch {
            for record in batch.records().flatten() {
                summary.add_view(&record);
            }
        }
        summary
    }

    /// Returns the record whose trace the batch continues. One that is sampled takes precedence.
    fn parent(&self) -> Option<&Envelope> {
        let is_sampled =
            |envelope: &&Envelope| context(envelope).is_some_and(|creation| creation.sampled);
        self.traced.iter().find(is_sampled).or(self.traced.first())
    }
}

fn has_trace_context(record: &RecordView<'_>) -> bool {
    record.headers().any(|(name, _)| is_trace_attribute(name))
}

/// Passes the first [`MAX_LINKS`] records of a fetch from the offset `from` to `visit`, with their offsets.
fn visit_first_records(parts: &[Bytes], from: i64, mut visit: impl FnMut(i64, &RecordView<'_>)) {
    let mut prefix = Vec::new();
    for part in parts {
        prefix.extend_from_slice(&part[..part.len().min(MAX_LINKED_BYTES - prefix.len())]);
    }
    let mut rest = Bytes::from(prefix);
    let mut remaining = MAX_LINKS;
    while remaining > 0
        && let Ok(batch) = StoredBatch::new(&rest)
    {
        rest = rest.slice(batch.bytes().len()..);
        if batch.is_control() {
            continue;
        }
        let Ok(expanded) = batch.expand(MAX_LINKED_BYTES) else { return };
        for record in expanded.records().flatten() {
            let offset = batch.base_offset() + i64::from(record.offset_delta);
            if offset >= from {
                visit(offset, &record);
                remaining -= 1;
                if remaining == 0 {
                    return;
                }
            }
        }
    }
}

fn context(envelope: &Envelope) -> Option<TraceContext> {
    creation_context(&envelope.attributes)
}

/// The span of a batch that is being stored.
pub(crate) struct PublishSpan {
    span: OperationSpan,
    /// The key of the partition, if the span starts the trace of a single record. The broker adds no
    /// header to a record, so it remembers the span as the parent of the record's delivery.
    starts_trace_in: Option<DeliveryKey>,
}

impl PublishSpan {
    pub(crate) fn instrument<F: Future>(&self, future: F) -> InContext<F> {
        self.span.instrument(future)
    }

    /// Ends the span with the offset of the batch's first record.
    pub(crate) fn finish(mut self, messages: &MessageTracer, result: &Result<i64, Error>) {
        if let Some(span) = self.span.recorded() {
            match result {
                Ok(base_offset) => span.set(OFFSET, *base_offset),
                Err(error) => fail(span, error),
            }
            if let (Some(partition), Ok(offset)) = (self.starts_trace_in, result) {
                messages.remember(record_key(partition, *offset), Hop::first(span));
            }
        }
        self.span.succeed();
    }
}

fn record_key(partition: DeliveryKey, offset: i64) -> DeliveryKey {
    DeliveryKey::new((partition, offset))
}

impl Tracer<'_> {
    /// Starts the span of a batch. It continues the trace of one record, and links to those of all.
    pub(crate) fn publish_span(
        self,
        partition: Partition<'_>,
        batch: &BatchSummary,
    ) -> PublishSpan {
        let span = self.describe_publish(partition, batch);
        let starts_trace = span.is_recorded() && batch.count == 1 && batch.traced.is_empty();
        let starts_trace_in = if starts_trace { self.partition_key(partition) } else { None };
        PublishSpan { span: OperationSpan::start(span), starts_trace_in }
    }

    /// Identifies a partition, also among those of deleted topics with the same name. Returns `None`
    /// unless the spans of single records belong in their traces.
    fn partition_key(self, partition: Partition<'_>) -> Option<DeliveryKey> {
        if !self.messages().joins_messages() {
            return None;
        }
        let directory = self.client.broker().node.directory();
        let created_ms = directory.topics.get(partition.topic)?.entry.created_ms;
        Some(DeliveryKey::new((partition.topic, created_ms, partition.index)))
    }

    /// Records a batch that was rejected before its proposal, in its producer's trace if possible.
    pub(crate) fn publish_rejected(self, partition: Partition<'_>, records: &Bytes, error: &Error) {
        let batch = BatchSummary::of_rejected(records);
        fail(&mut self.describe_publish(partition, &batch).start(), error);
    }

    fn describe_publish(self, partition: Partition<'_>, batch: &BatchSummary) -> Span {
        let mut span = Span::server("publish");
        if let Some(parent) = batch.parent() {
            span = child_of_message(span, parent);
        }
        if !span.is_recorded() {
            return span;
        }
        span = self
            .describe_partition(span, "publish", partition)
            .attr(OPERATION_TYPE, Value::constant("send"))
            .attr(MESSAGE_COUNT, batch.count);
        if let Some(key) = batch.first_key.as_ref().filter(|_| batch.count == 1) {
            span = span.attr("messaging.kafka.message.key", key);
        }
        let mut contexts: Vec<_> = batch.traced.iter().filter_map(context).collect();
        // Consecutive records often come from one span of the producer.
        contexts.dedup();
        contexts.into_iter().fold(span, Span::link)
    }

    /// Records the batches that a fetch from `from` returns from one partition, with links to their
    /// producers.
    pub(crate) fn received(self, partition: Partition<'_>, from: i64, records: &FetchedRecords) {
        if records.record_count == 1 && self.messages().joins_messages() {
            return visit_first_records(&records.parts, from, |offset, record| {
                self.received_one(partition, offset, record);
            });
        }
        let span = Span::server("receive");
        if !span.is_recorded() {
            return;
        }
        let span = self.describe_receive(span, partition).attr(MESSAGE_COUNT, records.record_count);
        let mut span = span.start();
        let mut is_first = true;
        let mut last_link = None;
        visit_first_records(&records.parts, from, |offset, record| {
            if std::mem::take(&mut is_first) {
                span.set(OFFSET, offset);
            }
            if !has_trace_context(record) {
                return;
            }
            let envelope = envelope(&record.to_record());
            if let Some(creation) = context(&envelope)
                && last_link.replace(creation) != Some(creation)
            {
                span.link(creation);
                self.join_producer(&span, partition, offset, &envelope);
            }
        });
    }

    /// Records the delivery of a single record as its next hop.
    fn received_one(self, partition: Partition<'_>, offset: i64, record: &RecordView<'_>) {
        let hop = if has_trace_context(record) {
            self.messages().previous_hop(&envelope(&record.to_record()))
        } else {
            let partition = self.partition_key(partition);
            partition.and_then(|partition| self.messages().recall(record_key(partition, offset)))
        };
        let mut span = Span::server("receive");
        if let Some(hop) = &hop {
            span = hop.child(span);
        }
        if !span.is_recorded() {
            return;
        }
        let span = self.without_wait().describe_receive(span, partition);
        let span = span.attr(MESSAGE_COUNT, 1_usize).attr(OFFSET, offset).start();
        let hop = match hop {
            Some(hop) => hop.followed_by(span.traceparent()),
            None => Hop::first(&span),
        };
        self.messages().remember(self.delivery_key(partition, offset), hop);
    }

    /// Returns a tracer whose spans start now, and so omit the wait of a long poll.
    fn without_wait(self) -> Self {
        Self { started: Instant::now(), ..self }
    }

    fn join_producer(
        self,
        span: &ActiveSpan,
        partition: Partition<'_>,
        offset: i64,
        envelope: &Envelope,
    ) {
        if self.messages().joins_batches() {
            let joined = child_of_message(Span::server("receive"), envelope);
            let joined =
                self.without_wait().describe_receive(joined, partition).attr(OFFSET, offset);
            joined.link(span.context()).start().end();
        }
    }

    /// Records that a fetch from `offset` has failed in one partition.
    pub(crate) fn receive_failed(self, partition: Partition<'_>, offset: i64, error: &Error) {
        let span = self.describe_receive(Span::server("receive"), partition).attr(OFFSET, offset);
        fail(&mut span.start(), error);
    }

    fn describe_receive(self, span: Span, partition: Partition<'_>) -> Span {
        self.describe_partition(span, "receive", partition)
            .attr(OPERATION_TYPE, Value::constant("receive"))
    }

    fn describe_partition(
        self,
        span: Span,
        operation: &'static str,
        partition: Partition<'_>,
    ) -> Span {
        if !span.is_recorded() {
            return span;
        }
        self.describe(self.with_subject(span, partition.topic), operation)
            .attr(DESTINATION, shortened(partition.topic))
            .attr(PARTITION, partition.index.to_string())
    }
}
