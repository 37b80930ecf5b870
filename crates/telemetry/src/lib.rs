//! Traces, metrics and logs.
//!
//! - [`init`] starts logs and, if an endpoint is set, the export of traces;
//! - [`trace`]: the context of the request at hand, spans, W3C propagation;
//! - [`client::Peer`]: the duration of every call that goes out;
//! - [`ServerLayer`]: the span, trace id and duration of every request that comes in;
//! - [`metrics`]: counters, gauges and histograms, encoded for Prometheus.
//!
//! Spans are `tracing` spans, which `tracing-opentelemetry` exports. [`trace::Span`] asks the sampler
//! first and creates a span only for a sampled request.
//!
//! **Invariant:** no other crate of ours names OpenTelemetry or prometheus-client: they move often,
//! and a bump must be one change.
//! **Invariant:** a request that is not sampled creates no span and converts no attribute.
//! **Invariant:** nothing that a caller sends becomes a span name or a label.

mod init;
mod settings;

pub mod trace;

mod server;

pub mod client;

pub mod metrics;
mod process;
pub mod stderr;

pub mod escape;
mod export;
mod logs;

pub mod testing;

pub use client::register_client_metrics;
pub use init::{Telemetry, check, init};
pub use logs::check_level;
pub use process::register_process_metrics;
pub use server::measurement::Undelivered;
pub use server::{
    Failure, Lookup, Observer, ServerFuture, ServerLayer, ServerTrace, found_route, known_method,
};
pub use settings::{InitError, Settings, redact_url};
