//! IDs of new traces and spans, from the SDK's generator.
//!
//! The sampler needs a trace's ID before the root span exists, so the ID is generated early and handed
//! back to the SDK when the span starts.

use std::cell::Cell;

use opentelemetry_sdk::trace::{IdGenerator, RandomIdGenerator};

use super::{SpanId, TraceContext, TraceId};

thread_local! {
    static NEXT: Cell<Option<TraceId>> = const { Cell::new(None) };
}

/// The unsampled context of a new trace.
pub(super) fn new_trace() -> TraceContext {
    let trace_id = TraceId(RandomIdGenerator::default().new_trace_id().to_bytes());
    TraceContext { trace_id, span_id: new_span_id(), sampled: false }
}

pub(super) fn new_span_id() -> SpanId {
    SpanId(RandomIdGenerator::default().new_span_id().to_bytes())
}

/// Runs `start`. A root span that it starts gets `trace_id`.
pub(super) fn with_trace_id<T>(trace_id: TraceId, start: impl FnOnce() -> T) -> T {
    NEXT.set(Some(trace_id));
    let started = start();
    NEXT.set(None);
    started
}

/// The SDK's generator, except that it returns the ID given to [`with_trace_id`].
#[derive(Debug)]
pub(crate) struct Ids;

impl IdGenerator for Ids {
    fn new_trace_id(&self) -> opentelemetry::TraceId {
        NEXT.take().map_or_else(|| RandomIdGenerator::default().new_trace_id(), TraceId::to_sdk)
    }

    fn new_span_id(&self) -> opentelemetry::SpanId {
        RandomIdGenerator::default().new_span_id()
    }
}
