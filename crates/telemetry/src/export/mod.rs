//! Span export.
//!
//! [`Processor`] normalizes each ended span on the request's thread and puts it into a bounded queue.
//! The SDK's batch processor drains that queue on its own thread and calls the OTLP exporter.
//!
//! **Invariant:** ending a span never waits for the collector. A full queue drops the span.

#[cfg(test)]
mod collector;
mod http_client;
mod normalize;
mod otlp;
mod queue;
#[cfg(test)]
mod tests;
mod tls;

use std::time::Duration;

use opentelemetry::Context;
use opentelemetry::trace::Status;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{
    Sampler, SdkTracerProvider, Span, SpanData, SpanProcessor, TracerProviderBuilder,
};

pub(crate) use self::normalize::describe_error;
use self::otlp::OtlpExporter;
use self::queue::Queue;
pub(crate) use self::queue::SpanCounters;
use crate::settings::{Exporters, InitError, Plan};
use crate::trace::Ids;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Creates the tracer provider and its export threads. Returns `None` if tracing is off. It does not
/// connect to the collector before the first export.
pub(crate) fn provider(
    plan: &Plan,
    counters: &SpanCounters,
) -> Result<Option<SdkTracerProvider>, InitError> {
    let Exporters::On { otlp, console } = &plan.exporters else { return Ok(None) };
    let queue = match otlp {
        Some(config) => {
            let exporter = OtlpExporter::new(config).map_err(|source| InitError::Exporter {
                url: config.endpoint.to_string(),
                source,
            })?;
            Some(Queue::new(exporter, config.batching, counters))
        }
        None => None,
    };
    let processor = Processor { max_value_chars: plan.max_value_chars, console: *console, queue };
    let provider = TracerProviderBuilder::default()
        .with_id_generator(Ids)
        // `trace::Span` consults the configured sampler before it creates a span.
        .with_sampler(Sampler::AlwaysOn)
        .with_span_limits(plan.span_limits)
        .with_resource(plan.resource.clone())
        .with_span_processor(processor)
        .build();
    Ok(Some(provider))
}

/// Serves all exporters, because the SDK clones every span if it has several processors.
#[derive(Debug)]
struct Processor {
    max_value_chars: Option<usize>,
    console: bool,
    queue: Option<Queue>,
}

impl SpanProcessor for Processor {
    fn on_start(&self, _span: &mut Span, _context: &Context) {}

    fn on_end(&self, mut span: SpanData) {
        if let Some(max) = self.max_value_chars {
            normalize::truncate_values(&mut span, max);
        }
        describe_error(&mut span);
        if self.console {
            print(&span);
        }
        if let Some(queue) = &self.queue {
            queue.push(span);
        }
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.queue.as_ref().map_or(Ok(()), |queue| queue.batcher.force_flush())
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.queue.as_ref().map_or(Ok(()), |queue| queue.batcher.shutdown_with_timeout(timeout))
    }

    fn set_resource(&mut self, resource: &Resource) {
        if let Some(queue) = &mut self.queue {
            queue.batcher.set_resource(resource);
        }
    }
}

/// The console exporter: one line per span on standard error.
fn print(span: &SpanData) {
    let took = span.end_time.duration_since(span.start_time).unwrap_or_default();
    let attributes = span.attributes.iter().map(|kv| format!(" {}={}", kv.key, kv.value));
    let error = match &span.status {
        Status::Error { description } => format!(" error={description:?}"),
        Status::Ok | Status::Unset => String::new(),
    };
    crate::note!(
        "span {} {} parent={} {:?} `{}` {took:?}{}{error}",
        span.span_context.trace_id(),
        span.span_context.span_id(),
        span.parent_span_id,
        span.span_kind,
        span.name,
        attributes.collect::<String>()
    );
}
