//! Traces, metrics and logs for all Quartet processes.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | `init` | [`init()`] and [`Telemetry`]: starts logging and span export, and flushes them at exit; [`init_application`] does so for an application |
//! | `settings` | Resolves [`Settings`] and the `OTEL_*` variables |
//! | [`trace`] | Trace context, spans, sampling, W3C propagation, and the bridge to an application's `tracing` spans |
//! | `export` | The span queue, the OTLP exporter and its [`ExportHealth`] |
//! | `span_encoding` | Writes spans as OTLP protobuf |
//! | [`metrics`] | Counters, gauges and histograms in the Prometheus formats |
//! | `server` | [`ServerLayer`]: the span, trace ID and duration of incoming requests |
//! | [`client`] | The duration of outgoing requests |
//! | `method` | HTTP method names with bounded cardinality |
//! | `process` | The `process_*` metrics |
//! | `logs` | The `tracing` subscriber |
//! | [`stderr`], [`escape`] | Plain messages on standard error; escaping of control characters |
//! | `clock` | The current time |
//! | [`testing`] | An in-memory span recorder |
//!
//! [`trace::Span`] consults the sampler first and creates a span only for a sampled request. At the full
//! level of detail, that is a `tracing` span, which `tracing-opentelemetry` exports. At the compact
//! level, a service encodes one span per request itself, and the inner spans become its timed events.
//!
//! **Invariant:** no other Quartet crate depends on OpenTelemetry or prometheus-client. Their APIs
//! change often, and an upgrade must touch only this crate.
//!
//! **Invariant:** in a service, a request that is not sampled creates no span and converts no attribute.
//!
//! **Invariant:** client input never becomes a span name or a label.

pub mod client;
mod clock;
pub mod escape;
mod export;
mod init;
mod logs;
mod method;
pub mod metrics;
mod process;
mod server;
mod settings;
mod span_encoding;
pub mod stderr;
pub mod testing;
pub mod trace;

pub use client::register_client_metrics;
pub use export::ExportHealth;
pub use init::{BoxedLayer, Telemetry, application_layer, check, init, init_application};
pub use logs::{TraceIdWriter, check_level};
pub use method::known_method;
pub use process::register_process_metrics;
pub use server::{
    Failure, Lookup, Observation, Observer, ServerFuture, ServerLayer, ServerTrace, Undelivered,
    found_route,
};
pub use settings::{InitError, Settings, redact_url};
