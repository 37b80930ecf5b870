//! The spans of `Produce` and `Fetch`: `publish` and `receive`, for the records of one partition.

use broker_core::encoding::kafka::envelope;
use broker_core::encoding::message::{creation_context, creation_traceparent};
use broker_core::trace::child_of_message;
use bytes::Bytes;
use chassis::config::Correlation;
use chassis::operation_span::OperationSpan;
use kafka::Error;
use kafka::batch::{self, Batch};
use kafka::protocol::Records;
use messaging::frame::Envelope;
use telemetry::trace::{self, ActiveSpan, InContext, MAX_LINKS, Span, TraceContext, Value};

use super::{DESTINATION, OFFSET, OPERATION_TYPE, PARTITION, Tracer, fail, shortened};

const MESSAGE_COUNT: &str = "messaging.batch.message_count";

/// Maximum number of spans of one fetch, and of the rejected batches of one produce request.
pub(crate) const MAX_PARTITION_SPANS: usize = 128;
/// Maximum size of a rejected batch that is decompressed only to find its trace context.
const MAX_REJECTED_BATCH_BYTES: usize = 64 << 10;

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

    /// Summarizes a batch as far as it is valid.
    fn of_rejected(records: &Bytes) -> Self {
        let mut summary = Self::default();
        if let Ok(batch) = Batch::decode(records, MAX_REJECTED_BATCH_BYTES) {
            let _malformed = batch.for_each(|record| {
                summary.add(envelope(&record));
                Ok(())
            });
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

fn context(envelope: &Envelope) -> Option<TraceContext> {
    creation_context(&envelope.attributes)
}

/// The span of a batch that is being stored.
pub(crate) struct PublishSpan(OperationSpan);

impl PublishSpan {
    pub(crate) fn instrument<F: Future>(&self, future: F) -> InContext<F> {
        self.0.instrument(future)
    }

    /// Ends the span with the offset of the batch's first record.
    pub(crate) fn finish(mut self, result: &Result<i64, Error>) {
        if let Some(span) = self.0.recorded() {
            match result {
                Ok(base_offset) => span.set(OFFSET, *base_offset),
                Err(error) => fail(span, error),
            }
        }
        self.0.succeed();
    }
}

impl Tracer<'_> {
    /// Starts the span of a batch. It continues the trace of one record, and links to those of all.
    pub(crate) fn publish_span(
        self,
        partition: Partition<'_>,
        batch: &BatchSummary,
    ) -> PublishSpan {
        PublishSpan(OperationSpan::start(self.describe_publish(partition, batch)))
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

    /// Records the `count` records that a fetch returns from one partition, with links to their
    /// producers. With [`Correlation::Parent`], it also adds a span to the trace of each producer.
    pub(crate) fn received(self, partition: Partition<'_>, records: &Records, count: u64) {
        let span = Span::server("receive");
        if !span.is_recorded() {
            return;
        }
        let mut span = self.describe_receive(span, partition).attr(MESSAGE_COUNT, count).start();
        let mut is_first = true;
        let mut last_link = None;
        let batches = records.clone().into_bytes();
        let linked = batch::read_written(&batches, MAX_LINKS, |offset, record| {
            if std::mem::take(&mut is_first) {
                span.set(OFFSET, offset);
            }
            let envelope = envelope(&record);
            if let Some(creation) = context(&envelope)
                && last_link.replace(creation) != Some(creation)
            {
                span.link(creation);
                self.join_producer(&span, partition, offset, &envelope);
            }
        });
        debug_assert!(linked.is_ok(), "the broker has encoded these batches");
    }

    fn join_producer(
        self,
        span: &ActiveSpan,
        partition: Partition<'_>,
        offset: i64,
        envelope: &Envelope,
    ) {
        if self.client.server.correlation == Correlation::Parent {
            let joined = child_of_message(Span::server("receive"), envelope);
            let joined = self.describe_receive(joined, partition).attr(OFFSET, offset);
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
