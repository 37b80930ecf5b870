//! Initialization and shutdown of logging and tracing.

use std::time::Duration;

use opentelemetry::trace::TracerProvider as _;
use opentelemetry_sdk::trace::SdkTracerProvider;
use tracing_appender::non_blocking::WorkerGuard;

use crate::export::{self, SpanCounters};
use crate::logs;
use crate::metrics::Registry;
use crate::settings::{InitError, Lookup, Plan, Settings};

/// Time for exporting the last spans, so that a hanging collector cannot block the exit.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// The running telemetry of a process. Call [`Telemetry::shutdown`] just before exiting.
#[derive(Debug)]
pub struct Telemetry {
    plan: Plan,
    export: Option<(SdkTracerProvider, SpanCounters)>,
    /// Dropped last, which flushes the remaining log lines.
    _logs: WorkerGuard,
}

/// Starts logging and, if an exporter is configured, tracing. The exporter has its own threads.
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
    let plan = Plan::new(settings, env)?;
    let counters = SpanCounters::new(registry);
    let provider = export::provider(&plan, &counters)?;
    let tracer = provider.as_ref().map(|provider| (provider.tracer("quartet"), plan.sampler));
    let logs = logs::init(&settings.log_level, plan.sdk_log_level, settings.log_json, tracer)?;
    for warning in &plan.warnings {
        tracing::warn!("{warning}");
    }
    plan.propagators.install();
    plan.exemplars.install();
    Ok(Telemetry { plan, export: provider.map(|provider| (provider, counters)), _logs: logs })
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
    export::provider(&plan, &SpanCounters::new(&Registry::default())).map(drop)
}

impl Telemetry {
    /// `tracing: OTLP http/protobuf -> http://… (sampler …)`, for the start-up banner.
    #[must_use]
    pub fn summary(&self) -> String {
        self.plan.to_string()
    }

    /// Returns true if an exporter is configured.
    #[must_use]
    pub fn is_tracing(&self) -> bool {
        self.export.is_some()
    }

    /// Flushes the remaining spans, for at most 3 seconds, and the log lines. It blocks, so call it
    /// outside the runtime or from a blocking thread.
    pub fn shutdown(self) {
        let Some((provider, counters)) = self.export else { return };
        if let Err(error) = provider.shutdown_with_timeout(SHUTDOWN_TIMEOUT) {
            tracing::warn!(%error, "failed to flush spans at shutdown");
        }
        let dropped = counters.dropped();
        if dropped > 0 {
            tracing::warn!(dropped, "some spans were dropped");
        }
    }
}
