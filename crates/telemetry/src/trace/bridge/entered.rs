//! Finds the trace context of the entered `tracing` spans.
//!
//! `tracing-opentelemetry` normally activates the context of a span when the span is entered. This
//! module covers the other subscribers: those that turn activation off, and those without the layer.

use opentelemetry::Context;
use opentelemetry::trace::{SpanBuilder, TraceContextExt as _, Tracer as _};
use tracing::Dispatch;
use tracing::span::Id;
use tracing_subscriber::Registry;
use tracing_subscriber::registry::{LookupSpan as _, SpanRef};

use super::ApplicationTracer;

/// The context of a `tracing` span that no OpenTelemetry layer tracks. The registry drops it when
/// the span closes.
struct StoredContext(Context);

/// Stores the context of `span`, so that a task that is instrumented with it continues the trace.
pub(super) fn store_context(span: &tracing::Span, context: &Context) {
    span.with_subscriber(|(id, subscriber)| {
        let registry = subscriber.downcast_ref::<Registry>();
        if let Some(span) = registry.and_then(|registry| registry.span(id)) {
            span.extensions_mut().replace(StoredContext(context.clone()));
        }
    });
}

/// The context of the innermost entered span below `boundary`. `outer` is the context above them.
pub(super) fn innermost_context(boundary: Option<&Id>, outer: &Context) -> Option<Context> {
    let search = |(id, subscriber): (&Id, &Dispatch)| {
        let registry = subscriber.downcast_ref::<Registry>()?;
        let mut found = None;
        let mut untracked = Vec::new();
        for span in registry.span(id)?.scope() {
            if boundary == Some(&span.id()) {
                break;
            }
            found = context_of(&span, subscriber);
            if found.is_some() {
                break;
            }
            untracked.push(span);
        }
        if let Some(tracer) = ApplicationTracer::without_layer() {
            for span in untracked.iter().rev() {
                found = Some(export_late(tracer, span, found.as_ref().unwrap_or(outer)));
            }
        }
        found
    };
    tracing::Span::current().with_subscriber(search).flatten()
}

fn context_of(span: &SpanRef<'_, Registry>, subscriber: &Dispatch) -> Option<Context> {
    let stored = span.extensions().get::<StoredContext>().map(|stored| stored.0.clone());
    stored.or_else(|| tracing_opentelemetry::get_otel_context(&span.id(), subscriber))
}

/// Starts the OpenTelemetry span of a `tracing` span whose subscriber exports nothing. Its start time
/// and its fields are no longer known. It ends when the `tracing` span closes.
fn export_late(
    tracer: &ApplicationTracer,
    span: &SpanRef<'_, Registry>,
    parent: &Context,
) -> Context {
    let started = tracer.build_with_context(SpanBuilder::from_name(span.name()), parent);
    let context = parent.with_span(started);
    let replaced = span.extensions_mut().replace(StoredContext(context.clone()));
    // Ending a span can log, which needs the lock that the previous statement held.
    drop(replaced);
    context
}
