//! The duration metric of Consul requests, and their server spans.

use std::sync::{Arc, OnceLock};

use axum::extract::{Request, State};
use axum::http::HeaderName;
use axum::middleware::Next;
use axum::response::Response;
use telemetry::metrics::{Family, Histogram, Registry, SECONDS};
use telemetry::trace;
use tokio::time::Instant;

use super::agent::CONTENT_HASH;
use super::blocking::{INDEX, may_block};
use super::params::Params;

/// The groups of endpoints, each named by the path segment after `/v1/`.
const ENDPOINTS: [&str; 8] =
    ["agent", "catalog", "health", "kv", "operator", "session", "status", "txn"];

/// The starts of the paths that clients and load balancers call at a fixed interval.
const HEARTBEATS: [&str; 6] = [
    "/v1/session/renew/",
    "/v1/agent/check/pass/",
    "/v1/agent/check/warn/",
    "/v1/agent/check/fail/",
    "/v1/agent/check/update/",
    "/v1/status/",
];

/// The series of one group of endpoints, whose lookup would allocate.
#[derive(Default)]
struct EndpointSeries {
    blocking: OnceLock<Histogram>,
    immediate: OnceLock<Histogram>,
}

pub(super) struct Metrics {
    durations: Family<Histogram>,
    series: [EndpointSeries; ENDPOINTS.len()],
}

impl Metrics {
    pub(super) fn new(registry: &Registry) -> Self {
        let durations = registry.histograms(
            "consul_server_request_duration_seconds",
            "Duration of Consul requests, including the wait of a blocking query.",
            &["endpoint", "blocking"],
            SECONDS,
        );
        Self { durations, series: Default::default() }
    }

    /// Returns `None` for a path outside of the known endpoints.
    fn duration(&self, request: &Request) -> Option<&Histogram> {
        let endpoint = request.uri().path().strip_prefix("/v1/")?.split('/').next()?;
        let index = ENDPOINTS.iter().position(|known| *known == endpoint)?;
        let series = &self.series[index];
        let create = |blocking| self.durations.with(&[ENDPOINTS[index], blocking]);
        Some(if may_block(request) {
            series.blocking.get_or_init(|| create("true"))
        } else {
            series.immediate.get_or_init(|| create("false"))
        })
    }
}

pub(super) async fn layer(
    State(metrics): State<Arc<Metrics>>,
    request: Request,
    next: Next,
) -> Response {
    let known_version = if trace::is_recorded() { describe_request(&request) } else { None };
    let duration = metrics.duration(&request);
    let started = Instant::now();
    let response = next.run(request).await;
    if let Some(duration) = duration {
        duration.observe(started.elapsed().as_secs_f64());
    }
    if trace::is_recorded() {
        describe_response(&response, known_version);
    }
    response
}

/// The result that the client of a blocking query already has.
struct KnownVersion {
    /// The response header with the version of the new result.
    header: HeaderName,
    value: String,
}

/// Marks heartbeats and blocking queries as idle. Returns the version that a blocking query names.
fn describe_request(request: &Request) -> Option<KnownVersion> {
    let is_blocking = may_block(request);
    trace::annotate_request("quartet.protocol", "consul");
    trace::annotate_request("quartet.consul.blocking", is_blocking);
    let path = request.uri().path();
    if is_blocking || HEARTBEATS.iter().any(|start| path.starts_with(start)) {
        trace::mark_idle();
    }
    if !is_blocking {
        return None;
    }
    let params = Params::parse(request.uri().query());
    Some(match params.get("hash") {
        Some(hash) => KnownVersion { header: CONTENT_HASH, value: hash.to_owned() },
        None => {
            let value = params.get("index").unwrap_or_default().to_owned();
            KnownVersion { header: INDEX, value }
        }
    })
}

/// This also sees the responses of other datacenters, so it compares headers, not results.
fn describe_response(response: &Response, known_version: Option<KnownVersion>) {
    if let Some(index) = index(response) {
        trace::annotate_request("quartet.consul.index", index);
    }
    if let Some(KnownVersion { header, value }) = known_version
        && response.headers().get(header).is_none_or(|current| *current != value)
    {
        trace::mark_active();
    }
}

fn index(response: &Response) -> Option<u64> {
    response.headers().get(INDEX)?.to_str().ok()?.parse().ok()
}
