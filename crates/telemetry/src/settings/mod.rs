//! The telemetry configuration of a process, from its settings and the `OTEL_*` variables.
//!
//! The SDK reads some of these variables itself, but it ignores invalid values silently and omits
//! others. This module therefore resolves all of them and passes the results to the SDK's builders.

mod endpoint;
mod env;
mod otlp;
mod resource;
#[cfg(test)]
pub(crate) mod tests;

use std::fmt;

use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SpanLimits;
use tracing_subscriber::filter::LevelFilter;

pub(crate) use self::endpoint::Endpoint;
pub use self::endpoint::redact_url;
use self::env::Env;
pub(crate) use self::otlp::{Batching, MAX_QUEUE_BYTES, OtlpConfig, PemFile, Protocol, TlsFiles};
use crate::metrics::Exemplars;
use crate::trace::{Propagators, Sampler};

/// The identity of a process and its telemetry settings. `OTEL_*` variables override them.
#[derive(Clone, Debug)]
pub struct Settings {
    /// `coordinator`, `broker`, `replica` or `gateway`; `service.name` is `quartet-<service>`.
    pub service: String,
    /// `service.instance.id`.
    pub node: String,
    /// `service.version`.
    pub version: String,
    /// OTLP base URL, such as `http://localhost:4318`; empty: none.
    pub otlp_endpoint: String,
    /// Share of new traces that are recorded.
    pub sample_ratio: f64,
    /// `info`, or per module as in `info,hyper=warn`.
    pub log_level: String,
    /// JSON lines instead of text.
    pub log_json: bool,
}

/// Reads an environment variable. It is injected so that only the caller touches the environment.
pub(crate) type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The telemetry configuration is invalid. URLs in it have passed through [`redact_url`].
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    /// The endpoint has no scheme, or an unsupported one.
    #[error(
        "invalid OTLP endpoint `{url}`: it must start with http:// or https://, as in \
         http://localhost:4318; for gRPC, set the OTLP protocol to `grpc`"
    )]
    Endpoint {
        /// The rejected endpoint.
        url: String,
    },
    /// Never returned, because `https` endpoints are supported. It exists for callers that match on it.
    #[error("invalid OTLP endpoint `{url}`")]
    Https {
        /// The rejected endpoint.
        url: String,
    },
    /// The log filter does not parse.
    #[error(
        "invalid log level `{level}`; use error, warn, info, debug or trace, optionally per \
         module as in `info,hyper=warn`"
    )]
    LogLevel {
        /// The rejected filter.
        level: String,
    },
    /// The endpoint does not parse, or a certificate or key file is unusable.
    #[error("cannot create the OTLP exporter for `{url}`")]
    Exporter {
        /// The exporter's endpoint.
        url: String,
        /// The cause.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

/// The destinations of spans.
#[derive(Clone, Debug)]
pub(crate) enum Exporters {
    /// No spans are recorded, for the given reason.
    Off(&'static str),
    /// At least one of the two is on.
    On { otlp: Option<Box<OtlpConfig>>, console: bool },
}

/// The resolved configuration.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) exporters: Exporters,
    pub(crate) resource: Resource,
    pub(crate) sampler: Sampler,
    pub(crate) propagators: Propagators,
    pub(crate) exemplars: Exemplars,
    pub(crate) span_limits: SpanLimits,
    /// The maximum length of a text attribute in characters, which the SDK does not enforce.
    pub(crate) max_value_chars: Option<usize>,
    /// The level of the SDK's own log lines.
    pub(crate) sdk_log_level: Option<LevelFilter>,
    /// Variables that were ignored, and why.
    pub(crate) warnings: Vec<String>,
}

impl Plan {
    pub(crate) fn new(settings: &Settings, lookup: Lookup<'_>) -> Result<Self, InitError> {
        let env = &mut Env::new(lookup);
        warn_about_unsupported(env);
        let max_value_chars = env
            .count("OTEL_SPAN_ATTRIBUTE_VALUE_LENGTH_LIMIT")
            .or_else(|| env.count("OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT"));
        Ok(Self {
            exporters: exporters(env, settings)?,
            resource: resource::read(env, settings),
            sampler: sampler(env, settings),
            propagators: propagators(env),
            exemplars: exemplars(env),
            span_limits: span_limits(env),
            max_value_chars: max_value_chars.map(|max| max as usize),
            sdk_log_level: sdk_log_level(env),
            warnings: std::mem::take(&mut env.warnings),
        })
    }
}

fn exporters(env: &mut Env<'_>, settings: &Settings) -> Result<Exporters, InitError> {
    #[derive(Clone, Copy, PartialEq)]
    enum Name {
        Otlp,
        Console,
        None,
    }
    if env.boolean("OTEL_SDK_DISABLED") == Some(true) {
        return Ok(Exporters::Off("OTEL_SDK_DISABLED is set"));
    }
    let options = [
        ("otlp", Name::Otlp),
        ("console", Name::Console),
        ("logging", Name::Console),
        ("none", Name::None),
    ];
    let names = match env.choices("OTEL_TRACES_EXPORTER", &options) {
        Some(names) => names,
        None if OtlpConfig::has_endpoint(env, &settings.otlp_endpoint) => vec![Name::Otlp],
        None => return Ok(Exporters::Off("no OTLP endpoint is set")),
    };
    if names.iter().all(|name| *name == Name::None) {
        return Ok(Exporters::Off("OTEL_TRACES_EXPORTER is none"));
    }
    let otlp = names.contains(&Name::Otlp).then(|| OtlpConfig::read(env, &settings.otlp_endpoint));
    let console = names.contains(&Name::Console);
    Ok(Exporters::On { otlp: otlp.transpose()?.map(Box::new), console })
}

fn sampler(env: &mut Env<'_>, settings: &Settings) -> Sampler {
    const ARGUMENT: &str = "OTEL_TRACES_SAMPLER_ARG";
    let ratio = env.parse(ARGUMENT, "a number from 0 to 1", |text| {
        text.parse::<f64>().ok().filter(|ratio| (0.0..=1.0).contains(ratio))
    });
    let expected = "always_on, always_off or traceidratio, optionally after `parentbased_`";
    let sampler = env
        .parse("OTEL_TRACES_SAMPLER", expected, |name| Sampler::parse(name, ratio.unwrap_or(1.0)));
    if sampler.is_none() && ratio.is_some() {
        env.warn(
            ARGUMENT,
            "ignored; set OTEL_TRACES_SAMPLER to parentbased_traceidratio to use it",
        );
    }
    sampler.unwrap_or(Sampler { parent_based: true, ratio: settings.sample_ratio })
}

fn propagators(env: &mut Env<'_>) -> Propagators {
    let none = Propagators { trace_context: false, baggage: false };
    let options = [
        ("tracecontext", Propagators { trace_context: true, ..none }),
        ("baggage", Propagators { baggage: true, ..none }),
        ("none", none),
    ];
    let Some(chosen) = env.choices("OTEL_PROPAGATORS", &options) else {
        return Propagators { trace_context: true, baggage: true };
    };
    Propagators {
        trace_context: chosen.iter().any(|propagators| propagators.trace_context),
        baggage: chosen.iter().any(|propagators| propagators.baggage),
    }
}

fn exemplars(env: &mut Env<'_>) -> Exemplars {
    let options = [
        ("trace_based", Exemplars::Sampled),
        ("always_on", Exemplars::All),
        ("always_off", Exemplars::None),
    ];
    env.choice("OTEL_METRICS_EXEMPLAR_FILTER", &options).unwrap_or(Exemplars::Sampled)
}

fn span_limits(env: &mut Env<'_>) -> SpanLimits {
    const DEFAULT: u32 = 128;
    let attributes = env.count("OTEL_ATTRIBUTE_COUNT_LIMIT").unwrap_or(DEFAULT);
    let mut limit = |name: &str, default: u32| env.count(name).unwrap_or(default);
    SpanLimits {
        max_events_per_span: limit("OTEL_SPAN_EVENT_COUNT_LIMIT", DEFAULT),
        max_links_per_span: limit("OTEL_SPAN_LINK_COUNT_LIMIT", DEFAULT),
        max_attributes_per_span: limit("OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT", attributes),
        max_attributes_per_event: limit("OTEL_EVENT_ATTRIBUTE_COUNT_LIMIT", attributes),
        max_attributes_per_link: limit("OTEL_LINK_ATTRIBUTE_COUNT_LIMIT", attributes),
    }
}

fn sdk_log_level(env: &mut Env<'_>) -> Option<LevelFilter> {
    env.parse("OTEL_LOG_LEVEL", "error, warn, info, debug, trace or none", |level| match level {
        "none" | "fatal" => Some(LevelFilter::OFF),
        level => level.parse().ok(),
    })
}

/// Warns about variables that request a feature that the services do not have.
fn warn_about_unsupported(env: &mut Env<'_>) {
    env.parse("OTEL_METRICS_EXPORTER", "prometheus or none; scrape /metrics", |name| {
        matches!(name, "prometheus" | "none").then_some(())
    });
    env.parse("OTEL_LOGS_EXPORTER", "console or none; logs go to standard error", |name| {
        matches!(name, "console" | "none").then_some(())
    });
    for name in ["OTEL_CONFIG_FILE", "OTEL_EXPERIMENTAL_CONFIG_FILE"] {
        if env.text(name).is_some() {
            env.warn(name, "ignored; use the other OTEL_* variables or the `telemetry` settings");
        }
    }
}

/// The line in the startup banner.
impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let exporters = match &self.exporters {
            Exporters::Off(reason) => return write!(f, "tracing: off ({reason})"),
            Exporters::On { otlp: None, .. } => "console".to_owned(),
            Exporters::On { otlp: Some(otlp), console: false } => otlp.to_string(),
            Exporters::On { otlp: Some(otlp), console: true } => format!("{otlp} and console"),
        };
        write!(f, "tracing: {exporters} (sampler {})", self.sampler)
    }
}
