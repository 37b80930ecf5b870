//! Initialization and shutdown of logging and tracing.

use std::time::Duration;

use opentelemetry::trace::TracerProvider as _;
use opentelemetry_sdk::trace::SdkTracer;
use tracing::Subscriber;
use tracing_appender::non_blocking::WorkerGuard;
use tracing_subscriber::Layer;
use tracing_subscriber::registry::LookupSpan;

use crate::export::{self, Export, ExportHealth, SpanCounters};
use crate::logs;
use crate::metrics::Registry;
use crate::settings::{InitError, Lookup, Plan, Settings};
use crate::trace::bridge::{self, ApplicationTracer};
use crate::trace::{self, Sampler};

/// Time for exporting the last spans, so that a hanging collector cannot block the exit.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// The running telemetry of a process. Call [`Telemetry::shutdown`] just before exiting.
#[derive(Debug)]
pub struct Telemetry {
    plan: Plan,
    export: Option<Export>,
    /// Dropped last, which flushes the remaining log lines.
    logs: Option<WorkerGuard>,
}

/// A layer for the `tracing` subscriber `S`.
pub type BoxedLayer<S> = Box<dyn Layer<S> + Send + Sync>;

/// Starts the logging of a service and, if an exporter is configured, its tracing. The exporter has its own threads.
///
/// # Errors
///
/// If the log level or the OTLP endpoint is invalid, or a certificate or key file is unusable. Other
/// invalid `OTEL_*` variables are logged and ignored.
pub fn init(
    settings: &Settings,
    registry: &Registry,
    env: Lookup<'_>,
) -> Result<Telemetry, InitError> {
    let mut telemetry = Telemetry::new(settings, registry, env)?;
    let levels = logs::filter(&settings.log_level, telemetry.plan.sdk_log_level)?;
    bridge::disable();
    telemetry.logs = Some(logs::init(levels, settings.log_json, telemetry.tracer()));
    telemetry.log_warnings();
    Ok(telemetry)
}

/// Like [`init`], for an application: its own `tracing` spans are exported too, and start traces. If
/// the application has already installed a subscriber, that subscriber keeps writing the log.
///
/// # Errors
///
/// As [`init`].
pub fn init_application(
    settings: &Settings,
    registry: &Registry,
    env: Lookup<'_>,
) -> Result<Telemetry, InitError> {
    let mut telemetry = Telemetry::new(settings, registry, env)?;
    let levels = logs::filter(&settings.log_level, telemetry.plan.sdk_log_level)?;
    let tracer = ApplicationTracer::install(telemetry.tracer());
    telemetry.logs = logs::init_application(levels, settings.log_json, tracer);
    telemetry.log_warnings();
    Ok(telemetry)
}

/// Like [`init_application`], but returns the export layer instead of installing a subscriber.
/// Warnings about ignored `OTEL_*` variables go to standard error.
///
/// # Errors
///
/// As [`init`].
pub fn application_layer<S>(
    settings: &Settings,
    registry: &Registry,
    env: Lookup<'_>,
) -> Result<(BoxedLayer<S>, Telemetry), InitError>
where
    S: Subscriber + Send + Sync + for<'span> LookupSpan<'span>,
{
    let telemetry = Telemetry::new(settings, registry, env)?;
    let levels = logs::filter(&settings.log_level, telemetry.plan.sdk_log_level)?;
    for warning in &telemetry.plan.warnings {
        crate::note!("{}: warning: {warning}", settings.service);
    }
    let layer = ApplicationTracer::install(telemetry.tracer()).layer(levels);
    Ok((Box::new(layer), telemetry))
}

/// Validates the configuration without installing or sending anything. Warnings about ignored `OTEL_*`
/// variables go to standard error.
///
/// # Errors
///
/// Exactly when [`init`] would fail.
pub fn check(settings: &Settings, env: Lookup<'_>) -> Result<(), InitError> {
    let plan = Plan::new(settings, env)?;
    for warning in &plan.warnings {
        crate::note!("quartet-{}: warning: {warning}", settings.service);
    }
    logs::check_level(&settings.log_level)?;
    Export::start(&plan, SpanCounters::new(&Registry::default())).map(drop)
}

impl Telemetry {
    /// Starts the exporter and applies the process-wide settings.
    fn new(settings: &Settings, registry: &Registry, env: Lookup<'_>) -> Result<Self, InitError> {
        let plan = Plan::new(settings, env)?;
        let export = Export::start(&plan, SpanCounters::new(registry))?;
        plan.propagators.install();
        plan.exemplars.install();
        Ok(Self { plan, export, logs: None })
    }

    fn tracer(&self) -> Option<(SdkTracer, Sampler)> {
        Some((self.export.as_ref()?.provider.tracer(export::SCOPE), self.plan.sampler))
    }

    fn log_warnings(&self) {
        for warning in &self.plan.warnings {
            tracing::warn!("{warning}");
        }
    }

    /// `tracing: OTLP http/protobuf -> http://… (sampler …)`, for the start-up banner.
    #[must_use]
    pub fn summary(&self) -> String {
        let detail = if trace::is_compact() { ", compact" } else { "" };
        format!("{}{detail}", self.plan)
    }

    /// Switches a service to the compact level of detail, with one span per request. Call it before
    /// the first span starts.
    pub fn use_compact_spans(&self) {
        if let Some(export) = &self.export {
            export.compact_output(&self.plan).install();
        }
    }

    /// The state of the OTLP exporter, if there is one.
    #[must_use]
    pub fn export_health(&self) -> Option<ExportHealth> {
        self.export.as_ref()?.health()
    }

    /// Returns true if an exporter is configured.
    #[must_use]
    pub fn is_tracing(&self) -> bool {
        self.export.is_some()
    }

    /// Flushes the remaining spans, for at most 3 seconds, and the log lines. It blocks, so call it
    /// outside the runtime or from a blocking thread.
    pub fn shutdown(self) {
        let Some(Export { provider, counters, .. }) = self.export else { return };
        if let Err(error) = provider.shutdown_with_timeout(SHUTDOWN_TIMEOUT) {
            tracing::warn!(%error, "failed to flush spans at shutdown");
        }
        let dropped = counters.dropped();
        if dropped > 0 {
            tracing::warn!(dropped, "some spans were dropped");
        }
    }
}
