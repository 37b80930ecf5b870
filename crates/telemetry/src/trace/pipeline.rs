//! The sampler and the `tracing` layer of a service that records spans.

use std::sync::OnceLock;

use opentelemetry_sdk::trace::{Sampler as SdkSampler, SdkTracer};
use tracing::subscriber::Interest;
use tracing::{Dispatch, Metadata, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{DynFilterFn, Targets};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;

use super::Sampler;
use super::log_events::LogEvents;

/// The `tracing` target of the spans that [`super::Span`] creates.
pub(crate) const TARGET: &str = "quartet::span";

/// The state of a process that records spans.
#[derive(Debug)]
pub(super) struct Pipeline {
    pub(super) sampler: SdkSampler,
    /// The subscriber with the export layer, if the process already had another global subscriber.
    pub(super) private: Option<Dispatch>,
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
        // A compact span is no `tracing` span, so it cannot be the parent of one.
        let has_parent = super::is_recorded() && (metadata.is_event() || !super::is_compact());
        target == TARGET || (has_parent && levels.would_enable(target, metadata.level()))
    });
    tracing_opentelemetry::layer()
        .with_tracer(tracer)
        .with_location(false)
        .with_threads(false)
        .with_target(false)
        .with_tracked_inactivity(false)
        .with_context_activation(false)
        .and_then(LogEvents)
        .with_filter(filter.with_callsite_filter(interest))
}
