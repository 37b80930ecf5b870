//! Starts a Quartet span in the application's subscriber.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use opentelemetry::Context;
use opentelemetry::trace::{SpanBuilder, SpanKind, TraceContextExt as _, Tracer as _};
use tracing::field::{self, Empty};
use tracing_opentelemetry::{OpenTelemetrySpanExt as _, SetParentError};

use super::{ApplicationTracer, Bridged, convert, entered};
use crate::trace::current::{self, Scope};
use crate::trace::kind_name;
use crate::trace::recording::Recording;

/// The `tracing` target of Quartet's spans in an application.
pub(crate) const TARGET: &str = "quartet::span";

static HAS_TRACE_ID_FIELD: AtomicBool = AtomicBool::new(true);

/// Omits the `trace_id` field of spans, because the log writer adds the ID to each line.
pub(crate) fn omit_trace_id_field() {
    HAS_TRACE_ID_FIELD.store(false, Ordering::Relaxed);
}

/// The effect of the application's subscriber on a new span.
enum Tracking {
    /// Its OpenTelemetry layer has started the span.
    Started(Context),
    /// A filter has rejected the span.
    Filtered,
    NoLayer,
}

/// Starts a child of `parent` and returns its scope, which always has a context.
pub(in crate::trace) fn start(name: &str, kind: &SpanKind, parent: &Scope) -> Scope {
    // A request without trace headers belongs to the span of an outer middleware, if there is one.
    let parent_context = if parent.is_empty() && *kind == SpanKind::Server {
        convert::to_context(&current::scope())
    } else {
        convert::to_context(parent)
    };
    let (span, tracking) = create(name, kind, &parent_context);
    let is_filtered = matches!(tracking, Tracking::Filtered);
    let context = match tracking {
        Tracking::Started(context) => context,
        Tracking::Filtered | Tracking::NoLayer => {
            let builder = SpanBuilder::from_name(name.to_owned()).with_kind(kind.clone());
            let started = ApplicationTracer::global().build_with_context(builder, &parent_context);
            let context = parent_context.with_span(started);
            entered::store_context(&span, &context);
            context
        }
    };
    let mut scope = convert::to_scope(span.clone(), context.clone());
    if let Some(ids) = scope.context
        && HAS_TRACE_ID_FIELD.load(Ordering::Relaxed)
    {
        span.record("trace_id", field::display(ids.trace_id));
    }
    if context.span().is_recording() {
        scope.recording = Some(Arc::new(Recording::adopt(context, kind, parent)));
    } else if is_filtered && convert::trace_context(&parent_context).is_none() {
        // No sampler has seen this trace. Its unsampled ID would suppress the application's spans.
        scope.bridged = Some(Arc::new(Bridged { span, context: parent_context }));
    }
    scope
}

/// Creates the `tracing` span at the level `INFO`. If a filter rejects that, it uses `ERROR`, so that
/// a quiet log level removes neither the span from the trace nor the trace ID from warnings.
fn create(name: &str, kind: &SpanKind, parent: &Context) -> (tracing::Span, Tracking) {
    let kind = kind_name(kind);
    let span = tracing::info_span!(
        target: TARGET, "quartet", otel.name = name, otel.kind = kind, trace_id = Empty
    );
    match track(&span, parent) {
        Tracking::Filtered => drop(span),
        tracking => return (span, tracking),
    }
    let span = tracing::error_span!(
        target: TARGET, "quartet", otel.name = name, otel.kind = kind, trace_id = Empty
    );
    let tracking = track(&span, parent);
    (span, tracking)
}

fn track(span: &tracing::Span, parent: &Context) -> Tracking {
    if matches!(span.set_parent(parent.clone()), Err(SetParentError::LayerNotFound)) {
        return Tracking::NoLayer;
    }
    let context = span.context();
    match convert::trace_context(&context) {
        Some(_) => Tracking::Started(context),
        None => Tracking::Filtered,
    }
}

/// Returns true if the current subscriber is known to have an OpenTelemetry layer.
pub(super) fn subscriber_has_layer() -> bool {
    let probe = tracing::error_span!(target: TARGET, parent: None, "quartet");
    // Under a suppressed context, the layer exports nothing.
    probe.set_parent(Context::new().with_telemetry_suppressed()).is_ok()
}
