//! The export queue: the SDK's batch processor, with a limit in bytes and with counters.
//!
//! The SDK limits only the number of queued spans and does not report how many it drops. [`Queue`]
//! therefore admits spans before the SDK sees them, and [`Drain`] releases their capacity.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use opentelemetry::trace::{Event, Link, SpanContext, Status};
use opentelemetry::{Array, KeyValue, StringValue, Value};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, SpanData, SpanExporter, SpanProcessor as _,
};

use super::otlp::OtlpExporter;
use crate::metrics::{Counter, Registry};
use crate::settings::{Batching, MAX_QUEUE_BYTES};

/// A larger batch is split, because gRPC servers reject messages above 4 MiB by default.
const MAX_REQUEST_BYTES: usize = 3 * 1024 * 1024;

/// Counts exported and dropped spans.
#[derive(Clone, Debug)]
pub(crate) struct SpanCounters {
    pub(super) exported: Counter,
    pub(super) queue_full: Counter,
    pub(super) export_failed: Counter,
}

impl SpanCounters {
    pub(crate) fn new(registry: &Registry) -> Self {
        let dropped = registry.counters(
            "telemetry_spans_dropped",
            "Sampled spans that were dropped before or during export.",
            &["reason"],
        );
        Self {
            exported: registry.counter("telemetry_spans_exported", "Spans exported successfully."),
            queue_full: dropped.with(&["queue_full"]),
            export_failed: dropped.with(&["export_failed"]),
        }
    }

    /// The spans that were dropped for any reason.
    pub(crate) fn dropped(&self) -> u64 {
        self.queue_full.get() + self.export_failed.get()
    }
}

/// The used capacity of the queue.
#[derive(Debug, Default)]
struct Usage {
    /// Spans that the exporter has not taken yet.
    spans: AtomicUsize,
    /// The memory of those spans and of the batch that is being exported.
    bytes: AtomicUsize,
}

/// The sending side of the queue.
#[derive(Debug)]
pub(super) struct Queue {
    pub(super) batcher: BatchSpanProcessor,
    max_spans: usize,
    usage: Arc<Usage>,
    queue_full: Counter,
}

impl Queue {
    pub(super) fn new(exporter: OtlpExporter, batching: Batching, counters: &SpanCounters) -> Self {
        let usage = Arc::<Usage>::default();
        let drain = Drain { exporter, usage: Arc::clone(&usage), counters: counters.clone() };
        let config = BatchConfigBuilder::default()
            .with_max_queue_size(batching.queue_spans)
            .with_max_export_batch_size(batching.batch_spans)
            .with_scheduled_delay(batching.delay)
            .build();
        let batcher = BatchSpanProcessor::new(drain, config);
        let queue_full = counters.queue_full.clone();
        Self { batcher, max_spans: batching.queue_spans, usage, queue_full }
    }

    /// Queues the span, or drops and counts it if the queue is full.
    pub(super) fn push(&self, span: SpanData) {
        let size = span_bytes(&span);
        let spans = self.usage.spans.fetch_add(1, Ordering::Relaxed) + 1;
        let bytes = self.usage.bytes.fetch_add(size, Ordering::Relaxed) + size;
        if spans > self.max_spans || bytes > MAX_QUEUE_BYTES {
            self.usage.spans.fetch_sub(1, Ordering::Relaxed);
            self.usage.bytes.fetch_sub(size, Ordering::Relaxed);
            self.queue_full.inc();
            return;
        }
        self.batcher.on_end(span);
    }
}

/// The receiving side of the queue. It runs on the batch processor's thread and blocks it.
#[derive(Debug)]
struct Drain {
    exporter: OtlpExporter,
    usage: Arc<Usage>,
    counters: SpanCounters,
}

impl SpanExporter for Drain {
    async fn export(&self, mut batch: Vec<SpanData>) -> OTelSdkResult {
        self.usage.spans.fetch_sub(batch.len(), Ordering::Relaxed);
        let mut outcome = Ok(());
        while !batch.is_empty() {
            let (len, bytes) = next_request(&batch);
            let rest = batch.split_off(len);
            match self.exporter.send(std::mem::replace(&mut batch, rest)) {
                Ok(()) => self.counters.exported.add(len as u64),
                Err(error) => {
                    self.counters.export_failed.add(len as u64);
                    outcome = Err(error);
                }
            }
            self.usage.bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
        outcome
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}

/// The number and size of the leading spans that fit into one request. It takes at least one span.
fn next_request(batch: &[SpanData]) -> (usize, usize) {
    let mut bytes = 0;
    for (len, span) in batch.iter().enumerate() {
        let size = span_bytes(span);
        if len > 0 && bytes + size > MAX_REQUEST_BYTES {
            return (len, bytes);
        }
        bytes += size;
    }
    (batch.len(), bytes)
}

/// Estimates the memory of a span, which exceeds its size in protobuf.
fn span_bytes(span: &SpanData) -> usize {
    let events = span.events.iter();
    let events =
        events.map(|event| size_of::<Event>() + event.name.len() + list_bytes(&event.attributes));
    let links = span.links.iter().map(|link| size_of::<Link>() + state_bytes(&link.span_context));
    let status = match &span.status {
        Status::Error { description } => description.len(),
        Status::Ok | Status::Unset => 0,
    };
    size_of::<SpanData>()
        + span.name.len()
        + status
        + state_bytes(&span.span_context)
        + list_bytes(&span.attributes)
        + events.chain(links).sum::<usize>()
}

fn state_bytes(context: &SpanContext) -> usize {
    let entries = context.trace_state().into_iter();
    entries.map(|(key, value)| 2 * size_of::<String>() + key.len() + value.len()).sum()
}

fn list_bytes(attributes: &[KeyValue]) -> usize {
    let value_bytes = |value: &Value| match value {
        Value::String(text) => text.as_str().len(),
        Value::Array(Array::String(texts)) => {
            texts.iter().map(|text| size_of::<StringValue>() + text.as_str().len()).sum()
        }
        _ => 0,
    };
    let texts = attributes
        .iter()
        .map(|attribute| attribute.key.as_str().len() + value_bytes(&attribute.value));
    size_of_val(attributes) + texts.sum::<usize>()
}
