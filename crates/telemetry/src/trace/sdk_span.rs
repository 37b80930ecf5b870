//! A span at the full level: a `tracing` span that `tracing-opentelemetry` turns into a span of the SDK.

use std::cell::Cell;
use std::time::{Instant, SystemTime};

use mutex::Mutex;
use opentelemetry::trace::{SpanKind, SpanRef, TraceContextExt as _};
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::trace::SpanData;
use tracing_opentelemetry::OpenTelemetrySpanExt as _;

use super::TraceId;
use super::current::Scope;
use super::pipeline::{TARGET, pipeline};
use crate::clock::{now, wall_clock};

/// A change that the SDK does not offer, and that its span processor therefore makes.
#[derive(Clone, Copy)]
enum Correction {
    Discard,
    StartAt(SystemTime),
}

thread_local! {
    /// The correction of the span that this thread is ending.
    static CORRECTION: Cell<Option<Correction>> = const { Cell::new(None) };
}

/// Corrects a span that has just ended. Returns `None` if it is discarded. Every span processor calls it.
pub(crate) fn corrected(mut span: SpanData) -> Option<SpanData> {
    match CORRECTION.take() {
        Some(Correction::Discard) => return None,
        Some(Correction::StartAt(start)) => span.start_time = start,
        None => (),
    }
    Some(span)
}

#[derive(Debug)]
pub(super) struct SdkSpan {
    span: tracing::Span,
    /// The OpenTelemetry side of `span`, cached because each lookup takes several locks.
    context: Context,
    /// The start time, if it is earlier than the creation of `span`.
    start: Option<SystemTime>,
    /// `http.route`. It is written when the span ends, because the SDK cannot replace an attribute.
    route: Mutex<Option<String>>,
}

impl SdkSpan {
    /// Starts a child of `parent`, or the root span of `trace_id` if `parent` has no context.
    pub(super) fn start(
        name: &str,
        kind: &SpanKind,
        parent: &Scope,
        trace_id: TraceId,
        start: Option<Instant>,
    ) -> Self {
        let otel_kind = kind_name(kind);
        let create = || {
            tracing::info_span!(
                target: TARGET, parent: None, "span", otel.name = name, otel.kind = otel_kind
            )
        };
        let span = match pipeline().and_then(|pipeline| pipeline.private.as_ref()) {
            Some(subscriber) => tracing::dispatcher::with_default(subscriber, create),
            None => create(),
        };
        let parent_context = match parent.recording.as_ref().and_then(|parent| parent.sdk()) {
            Some(parent) => Some(parent.context.clone()),
            None => {
                parent.span_context().map(|remote| Context::new().with_remote_span_context(remote))
            }
        };
        if let Some(context) = parent_context {
            // This fails only under a thread's own subscriber, which records nothing.
            let _ = span.set_parent(context);
        }
        let context = super::ids::with_trace_id(trace_id, || span.context());
        Self { span, context, start: start.map(to_wall_clock), route: Mutex::default() }
    }

    /// Wraps a span that an application's tracer has started in `context`.
    pub(super) fn adopt(context: Context) -> Self {
        Self { span: tracing::Span::none(), context, start: None, route: Mutex::default() }
    }

    pub(super) fn enter(&self) -> tracing::span::Entered<'_> {
        self.span.enter()
    }

    pub(super) fn otel(&self) -> SpanRef<'_> {
        self.context.span()
    }

    pub(super) fn set_route(&self, route: String) {
        *self.route.lock() = Some(route);
    }

    /// Ends the span at `ended`, or else now, even if a spawned task keeps the `tracing` span open.
    pub(super) fn finish(&self, ended: Option<Instant>) {
        if let Some(route) = self.route.lock().take() {
            self.otel().set_attribute(KeyValue::new("http.route", route));
        }
        self.end(self.start.map(Correction::StartAt), ended.map_or_else(wall_clock, to_wall_clock));
    }

    pub(super) fn discard(&self) {
        self.end(Some(Correction::Discard), wall_clock());
    }

    fn end(&self, correction: Option<Correction>, time: SystemTime) {
        CORRECTION.set(correction);
        self.otel().end_with_timestamp(time);
        CORRECTION.set(None);
    }
}

fn to_wall_clock(past: Instant) -> SystemTime {
    wall_clock() - now().saturating_duration_since(past)
}

/// The value of the `otel.kind` field.
pub(crate) fn kind_name(kind: &SpanKind) -> &'static str {
    match kind {
        SpanKind::Client => "client",
        SpanKind::Server => "server",
        SpanKind::Producer => "producer",
        SpanKind::Consumer => "consumer",
        SpanKind::Internal => "internal",
    }
}
