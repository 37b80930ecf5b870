//! Span export.
//!
//! The thread that ends a span encodes it, and [`Output`] appends the bytes to a bounded queue. A task
//! on the exporter's own thread sends each batch over OTLP, and counts its spans as exported only if
//! the collector confirms them.
//!
//! The SDK's batch processor and the exporter of `opentelemetry-otlp` are not used. They take only the
//! SDK's span type, whose cost `span_encoding` states. They also report any 2xx response as a success,
//! and do not return the number of spans that a collector rejects.
//!
//! **Invariant:** ending a span never waits for the collector. A full queue drops the span.

#[cfg(test)]
mod collector;
mod console;
mod failure;
mod grpc;
mod http;
mod normalize;
mod otlp;
mod queue;
mod request;
#[cfg(test)]
mod tests;
mod tls;

use std::sync::Arc;
use std::time::Duration;

use opentelemetry::Context;
use opentelemetry_proto::tonic::trace::v1::Span as OtlpSpan;
use opentelemetry_sdk::error::{OTelSdkError, OTelSdkResult};
use opentelemetry_sdk::trace::{
    Sampler, SdkTracerProvider, Span, SpanData, SpanProcessor, TracerProviderBuilder,
};
use prost::Message as _;

use self::normalize::AttributeLimits;
pub(crate) use self::normalize::describe_error;
pub use self::otlp::ExportHealth;
use self::queue::Queue;
pub(crate) use self::queue::SpanCounters;
use crate::settings::{Exporters, InitError, Plan};
use crate::span_encoding::{self, SpanSink};
use crate::trace::{self, CompactOutput, Ids};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The instrumentation scope of all spans.
pub(crate) const SCOPE: &str = "quartet";

const USER_AGENT: &str = concat!("quartet-otlp-exporter/", env!("CARGO_PKG_VERSION"));

/// The running export of a process.
#[derive(Debug)]
pub(crate) struct Export {
    pub(crate) provider: SdkTracerProvider,
    pub(crate) counters: SpanCounters,
    output: Arc<Output>,
}

impl Export {
    /// Creates the tracer provider and the export thread. Returns `None` if tracing is off. It does not
    /// connect to the collector before the first export.
    pub(crate) fn start(plan: &Plan, counters: SpanCounters) -> Result<Option<Self>, InitError> {
        let Exporters::On { otlp, console } = &plan.exporters else { return Ok(None) };
        let mut queue = None;
        if let Some(config) = otlp {
            let failed = |source| InitError::Exporter { url: config.endpoint.to_string(), source };
            queue = Some(Queue::start(config, &plan.resource, counters.clone()).map_err(failed)?);
        }
        let limits = AttributeLimits::of(plan);
        let output = Arc::new(Output { limits, console: *console, queue });
        let provider = TracerProviderBuilder::default()
            .with_id_generator(Ids)
            // `trace::Span` consults the configured sampler before it creates a span.
            .with_sampler(Sampler::AlwaysOn)
            .with_span_limits(plan.span_limits)
            .with_span_processor(Processor(Arc::clone(&output)))
            .build();
        Ok(Some(Self { provider, counters, output }))
    }

    /// The output for spans of the compact level, which bypass the provider.
    pub(crate) fn compact_output(&self, plan: &Plan) -> CompactOutput {
        CompactOutput {
            sink: self.output.clone(),
            max_events: plan.span_limits.max_events_per_span,
            max_links: plan.span_limits.max_links_per_span,
        }
    }

    /// Returns `None` if spans go only to the console.
    pub(crate) fn health(&self) -> Option<ExportHealth> {
        self.output.queue.as_ref().map(Queue::health)
    }
}

/// Passes the spans of both levels to the configured exporters.
#[derive(Debug)]
struct Output {
    /// `None` with the default limits, which a span of the compact level cannot exceed.
    limits: Option<AttributeLimits>,
    console: bool,
    queue: Option<Queue>,
}

impl SpanSink for Output {
    fn export(&self, encoded: &[u8]) {
        if self.limits.is_none() && !self.console {
            return self.enqueue(encoded);
        }
        let mut span = OtlpSpan::decode(encoded).expect("this process has encoded the span");
        if let Some(limits) = &self.limits {
            limits.apply(&mut span);
        }
        if self.console {
            console::print(&span);
        }
        self.enqueue(&span.encode_to_vec());
    }
}

impl Output {
    fn enqueue(&self, encoded: &[u8]) {
        if let Some(queue) = &self.queue {
            queue.push(encoded);
        }
    }
}

/// Encodes the spans of the SDK.
#[derive(Debug)]
struct Processor(Arc<Output>);

impl Processor {
    fn flush(&self, timeout: Duration) -> OTelSdkResult {
        let is_flushed = self.0.queue.as_ref().is_none_or(|queue| queue.flush(timeout));
        if is_flushed { Ok(()) } else { Err(OTelSdkError::Timeout(timeout)) }
    }
}

impl SpanProcessor for Processor {
    fn on_start(&self, _span: &mut Span, _context: &Context) {}

    fn on_end(&self, span: SpanData) {
        let Some(mut span) = trace::corrected(span) else { return };
        describe_error(&mut span);
        self.0.export(&span_encoding::encode(&span));
    }

    fn force_flush(&self) -> OTelSdkResult {
        /// The default of `OTEL_BSP_EXPORT_TIMEOUT`.
        const TIMEOUT: Duration = Duration::from_secs(30);
        self.flush(TIMEOUT)
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.flush(timeout)
    }
}
