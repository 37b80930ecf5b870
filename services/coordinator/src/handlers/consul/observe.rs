//! The duration metric of Consul requests, and their attributes on the server span.

use std::sync::{Arc, OnceLock};

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use telemetry::metrics::{Family, Histogram, Registry, SECONDS};
use telemetry::trace;
use tokio::time::Instant;

use super::blocking::{INDEX, may_block};

/// The groups of endpoints, each named by the path segment after `/v1/`.
const ENDPOINTS: [&str; 8] =
    ["agent", "catalog", "health", "kv", "operator", "session", "status", "txn"];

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
    trace::annotate_request("quartet.protocol", "consul");
    trace::annotate_request("quartet.consul.blocking", may_block(&request));
    let duration = metrics.duration(&request);
    let started = Instant::now();
    let response = next.run(request).await;
    if let Some(duration) = duration {
        duration.observe(started.elapsed().as_secs_f64());
    }
    if trace::is_recorded()
        && let Some(index) = index(&response)
    {
        trace::annotate_request("quartet.consul.index", index);
    }
    response
}

fn index(response: &Response) -> Option<u64> {
    response.headers().get(INDEX)?.to_str().ok()?.parse().ok()
}
