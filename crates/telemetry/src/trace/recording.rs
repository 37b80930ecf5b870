//! Recorded spans: `tracing` spans that `tracing-opentelemetry` turns into OpenTelemetry spans.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use opentelemetry::trace::{SpanKind, SpanRef, TraceContextExt as _};
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::trace::{Sampler as SdkSampler, SdkTracer};
use tracing::subscriber::Interest;
use tracing::{Dispatch, Metadata, Subscriber};
use tracing_opentelemetry::OpenTelemetrySpanExt as _;
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{DynFilterFn, Targets};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;

use super::current::Scope;
use super::{Sampler, TraceId, Value};

/// The `tracing` target of the spans that [`super::Span`] creates.
pub(crate) const TARGET: &str = "quartet::span";

/// The state of a process that records spans.
#[derive(Debug)]
pub(super) struct Pipeline {
    pub(super) sampler: SdkSampler,
    /// The subscriber with the export layer, if the process already had another global subscriber.
    private: Option<Dispatch>,
}

static PIPELINE: OnceLock<Pipeline> = OnceLock::new();

pub(super) fn pipeline() -> Option<&'static Pipeline> {
    PIPELINE.get()
}

/// Starts recording spans through `subscriber`, which must contain an [`export_layer`]. Returns `false`
/// and changes nothing if the process already records spans.
pub(crate) fn install(subscriber: Dispatch, sampler: Sampler) -> bool {
    let mut installed = false;
    PIPELINE.get_or_init(|| {
        installed = true;
        let private = subscriber.clone().try_init().is_err().then_some(subscriber);
        Pipeline { sampler: sampler.to_sdk(), private }
    });
    installed
}

/// The layer that exports spans. Log events and other `tracing` spans are exported if `levels` enables
/// them and they occur within a recorded span. They never start a trace, so background tasks and the
/// exporter's own HTTP client produce none.
pub(crate) fn export_layer<S>(tracer: SdkTracer, levels: Targets) -> impl Layer<S>
where
    S: Subscriber + for<'span> LookupSpan<'span>,
{
    let interest = {
        let levels = levels.clone();
        move |metadata: &'static Metadata<'static>| match metadata.target() {
            TARGET => Interest::always(),
            target if levels.would_enable(target, metadata.level()) => Interest::sometimes(),
            _ => Interest::never(),
        }
    };
    let filter = DynFilterFn::new(move |metadata, _context| {
        let target = metadata.target();
        target == TARGET || (super::is_recorded() && levels.would_enable(target, metadata.level()))
    });
    tracing_opentelemetry::layer()
        .with_tracer(tracer)
        .with_location(false)
        .with_threads(false)
        .with_target(false)
        .with_tracked_inactivity(false)
        .with_context_activation(false)
        .with_filter(filter.with_callsite_filter(interest))
}

/// A span that is being recorded. Tasks that run within the span share it.
#[derive(Debug)]
pub(crate) struct Recording {
    span: tracing::Span,
    /// The OpenTelemetry side of `span`, cached because each lookup takes several locks.
    context: Context,
    /// The server span above this span in this process. `None` for the topmost span.
    request: Option<Arc<Self>>,
    /// `http.route`. It is written when the span ends, because the SDK cannot replace an attribute.
    route: Mutex<Option<String>>,
}

impl Recording {
    /// Starts a child of `parent`, or the root span of `trace_id` if `parent` has no context.
    pub(super) fn start(name: &str, kind: &SpanKind, parent: &Scope, trace_id: TraceId) -> Self {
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
        let parent_context = match &parent.recording {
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
        Self { span, context, request: request_of(kind, parent), route: Mutex::default() }
    }

    /// Wraps a span that an application's tracer has started in `context`.
    pub(super) fn adopt(context: Context, kind: &SpanKind, parent: &Scope) -> Self {
        let request = request_of(kind, parent);
        Self { span: tracing::Span::none(), context, request, route: Mutex::default() }
    }

    pub(super) fn enter(&self) -> tracing::span::Entered<'_> {
        self.span.enter()
    }

    pub(super) fn otel(&self) -> SpanRef<'_> {
        self.context.span()
    }

    /// The topmost span of this request in this process.
    pub(crate) fn request(&self) -> &Self {
        self.request.as_deref().unwrap_or(self)
    }

    pub(super) fn set(&self, key: &'static str, value: Value) {
        self.otel().set_attribute(KeyValue::new(key, value.0));
    }

    pub(crate) fn rename(&self, name: String) {
        self.otel().update_name(name);
    }

    pub(crate) fn set_route(&self, route: String) {
        *self.route.lock().unwrap_or_else(PoisonError::into_inner) = Some(route);
    }

    /// Ends the span now, even if a spawned task keeps the `tracing` span open.
    pub(super) fn end(&self) {
        if let Some(route) = self.route.lock().unwrap_or_else(PoisonError::into_inner).take() {
            self.set("http.route", route.into());
        }
        self.otel().end();
    }
}

/// The server span above a new span in this process.
fn request_of(kind: &SpanKind, parent: &Scope) -> Option<Arc<Recording>> {
    let local_parent = if *kind == SpanKind::Server { None } else { parent.recording.as_ref() };
    local_parent.map(|parent| Arc::clone(parent.request.as_ref().unwrap_or(parent)))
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
