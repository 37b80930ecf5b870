//! The tracer and the export layer of an application that has no tracer provider of its own.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use opentelemetry::Context;
use opentelemetry::global::{BoxedSpan, BoxedTracer};
use opentelemetry::trace::noop::NoopTracer;
use opentelemetry::trace::{SpanBuilder, SpanContext, TraceContextExt as _, Tracer};
use opentelemetry_sdk::trace::SdkTracer;
use tracing::{Metadata, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{LevelFilter, Targets, filter_fn};
use tracing_subscriber::registry::LookupSpan;

use super::{TARGET, convert, start};
use crate::trace::{Sampler, TraceContext, ids};

/// The libraries under the exporter. Their spans would cause an export after every export.
const TRANSPORT_CRATES: [&str; 7] =
    ["h2", "hyper", "hyper_util", "reqwest", "rustls", "tonic", "tower"];

static GLOBAL: OnceLock<ApplicationTracer> = OnceLock::new();
static LACKS_LAYER: AtomicBool = AtomicBool::new(false);

/// Samples the spans of an application as a service samples its own: once per trace and process. A
/// span that is not recorded keeps the IDs of its parent.
#[derive(Clone, Debug)]
pub(crate) struct ApplicationTracer {
    /// `None` if no exporter is configured.
    export: Option<(SdkTracer, Sampler)>,
}

impl ApplicationTracer {
    /// Creates the tracer. The first one of a process also starts the spans that no layer tracks.
    pub(crate) fn install(export: Option<(SdkTracer, Sampler)>) -> Self {
        let tracer = Self { export };
        GLOBAL.get_or_init(|| tracer.clone());
        tracer
    }

    /// Notes that the application has installed a subscriber without [`Self::layer`].
    pub(crate) fn join_existing_subscriber() {
        LACKS_LAYER.store(!start::subscriber_has_layer(), Ordering::Relaxed);
    }

    pub(super) fn global() -> &'static Self {
        GLOBAL.get().unwrap_or(&Self { export: None })
    }

    /// The tracer, if it exports spans and the subscriber has no OpenTelemetry layer.
    pub(super) fn without_layer() -> Option<&'static Self> {
        let tracer = Self::global();
        (tracer.export.is_some() && LACKS_LAYER.load(Ordering::Relaxed)).then_some(tracer)
    }

    /// The layer that exports the application's spans. `levels` selects the log events that become
    /// span events. Spans at the level `INFO` are exported also if the default level is quieter.
    pub(crate) fn layer<S>(self, levels: Targets) -> impl Layer<S> + Send + Sync
    where
        S: Subscriber + Send + Sync + for<'span> LookupSpan<'span>,
    {
        let default = levels.default_level().unwrap_or(LevelFilter::OFF);
        let span_levels = levels.clone().with_default(default.max(LevelFilter::INFO));
        let is_exported = move |metadata: &Metadata<'_>| {
            let target = metadata.target();
            if metadata.is_event() {
                return levels.would_enable(target, metadata.level());
            }
            let library = target.split("::").next().unwrap_or_default();
            target == TARGET
                || (span_levels.would_enable(target, metadata.level())
                    && !TRANSPORT_CRATES.contains(&library))
        };
        tracing_opentelemetry::layer()
            .with_tracer(self)
            .with_location(false)
            .with_threads(false)
            .with_target(false)
            .with_tracked_inactivity(false)
            .with_filter(filter_fn(is_exported))
    }
}

impl Tracer for ApplicationTracer {
    type Span = BoxedSpan;

    fn build_with_context(&self, builder: SpanBuilder, parent: &Context) -> BoxedSpan {
        let inherited = parent.span().span_context().clone();
        let caller = convert::trace_context(parent);
        let Some((tracer, sampler)) = &self.export else {
            // An unsampled trace would keep the services from recording the calls in this span, so
            // only a span of Quartet, which has a kind, gets one.
            if caller.is_none() && builder.span_kind.is_some() {
                return unrecorded(builder, local_context(ids::new_trace(), &inherited));
            }
            return unrecorded(builder, inherited);
        };
        let mut context = caller.unwrap_or_else(ids::new_trace);
        let is_sampled = if caller.is_some() && !inherited.is_remote() {
            context.sampled
        } else {
            sampler.decide(caller, context.trace_id)
        };
        if is_sampled {
            let tracer = BoxedTracer::new(Box::new(tracer.clone()));
            let start = || tracer.build_with_context(builder, parent);
            return ids::with_trace_id(context.trace_id, start);
        }
        if context.sampled {
            // W3C Trace Context allows changing the sampled flag only together with the parent ID.
            context = TraceContext { span_id: ids::new_span_id(), sampled: false, ..context };
        }
        unrecorded(builder, local_context(context, &inherited))
    }
}

/// `context` with the flags and the `tracestate` of `inherited`.
fn local_context(context: TraceContext, inherited: &SpanContext) -> SpanContext {
    context.to_sdk(inherited.trace_flags(), inherited.trace_state().clone(), false)
}

/// A span that only carries `context`.
fn unrecorded(builder: SpanBuilder, context: SpanContext) -> BoxedSpan {
    let parent = Context::new().with_remote_span_context(context);
    BoxedTracer::new(Box::new(NoopTracer::new())).build_with_context(builder, &parent)
}
