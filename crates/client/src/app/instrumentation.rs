//! Logging, span export and server spans.

use std::sync::OnceLock;

use http::Extensions;
use telemetry::metrics::Registry;
use telemetry::{BoxedLayer, InitError, Lookup, ServerLayer, Settings, Telemetry};
use tracing::Subscriber;
use tracing_subscriber::registry::LookupSpan;

use super::{metrics, variable};
use crate::Error;

/// The logging and span export of a process. Dropping it flushes both, for at most 3 seconds.
#[derive(Debug)]
#[must_use = "dropping this value stops logging and tracing"]
pub struct Tracing(Option<Telemetry>);

/// Logs to standard error, at the level in `RUST_LOG` (default: `info`), and exports spans if
/// `OTEL_EXPORTER_OTLP_ENDPOINT` is set. `service` is the default of `OTEL_SERVICE_NAME`.
///
/// The application's `tracing` spans are exported with those of this crate. An application that
/// builds its own subscriber uses [`tracing_layer`] instead, and one with its own tracer provider
/// needs neither.
///
/// # Errors
///
/// Fails if the log level or the exporter's settings are invalid.
pub fn init_tracing(service: &str) -> Result<Tracing, Error> {
    let telemetry = start(service, telemetry::init_application)?;
    Ok(Tracing(Some(telemetry)))
}

/// Like [`init_tracing`], but returns the export layer for the application's own subscriber.
///
/// ```no_run
/// use client::app::{TraceIdWriter, tracing_layer};
/// use tracing_subscriber::prelude::*;
///
/// # fn main() -> Result<(), client::BoxError> {
/// let (spans, _tracing) = tracing_layer("mailer")?;
/// let writer = || TraceIdWriter::new(std::io::stderr());
/// let lines = tracing_subscriber::fmt::layer().json().with_writer(writer);
/// tracing_subscriber::registry().with(spans).with(lines).init();
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// See [`init_tracing`].
pub fn tracing_layer<S>(service: &str) -> Result<(BoxedLayer<S>, Tracing), Error>
where
    S: Subscriber + Send + Sync + for<'span> LookupSpan<'span>,
{
    let (layer, telemetry) = start(service, telemetry::application_layer)?;
    Ok((layer, Tracing(Some(telemetry))))
}

/// Calls `init` with the settings of the environment.
fn start<T>(
    service: &str,
    init: impl FnOnce(&Settings, &Registry, &dyn Fn(&str) -> Option<String>) -> Result<T, InitError>,
) -> Result<T, Error> {
    let set = |name: &str| variable(name).filter(|value| !value.is_empty());
    let settings = Settings {
        service: service.to_owned(),
        node: format!("{}-{}", set("HOSTNAME").as_deref().unwrap_or(service), std::process::id()),
        version: "unknown".to_owned(),
        otlp_endpoint: String::new(),
        sample_ratio: 1.0,
        log_level: set("RUST_LOG").unwrap_or_else(|| "info".to_owned()),
        log_json: false,
    };
    // The settings alone would yield `quartet-<service>`.
    let is_named = set("OTEL_RESOURCE_ATTRIBUTES")
        .is_some_and(|attributes| attributes.contains("service.name="));
    let lookup = |name: &str| match name {
        "OTEL_SERVICE_NAME" if !is_named => set(name).or_else(|| Some(service.to_owned())),
        _ => variable(name),
    };
    init(&settings, metrics(), &lookup)
        .map_err(|error| Error::invalid(error.to_string()).because(error))
}

/// Returns a tower layer that runs each request in a server span, continues its `traceparent`, sets
/// `x-trace-id` and reports to [`metrics`](super::metrics()). `route` returns the matched pattern,
/// which names the span. With axum: `|request| request.get::<MatchedPath>().map(MatchedPath::as_str)`.
#[must_use]
pub fn server_layer(route: fn(&Extensions) -> Option<&str>) -> ServerLayer {
    static FIRST: OnceLock<ServerLayer> = OnceLock::new();
    let is_quiet =
        |path: &str| matches!(path, "/health" | "/healthz" | "/livez" | "/metrics" | "/readyz");
    let lookup = Lookup { route, peer: |_| None, is_secure: |_| false, is_quiet };
    // The metrics can be registered only once.
    FIRST.get_or_init(|| ServerLayer::new(metrics(), lookup)).with_lookup(lookup)
}

impl Tracing {
    /// Returns a [`server_layer`].
    #[must_use]
    pub fn layer(&self, route: fn(&Extensions) -> Option<&str>) -> ServerLayer {
        server_layer(route)
    }
}

impl Drop for Tracing {
    fn drop(&mut self) {
        if let Some(telemetry) = self.0.take() {
            telemetry.shutdown();
        }
    }
}
