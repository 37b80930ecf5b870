//! Request counts of this gateway.
//!
//! They are read from the encoded metrics. That adds nothing to the request path, and the dashboard
//! shows the same numbers as Prometheus.

use std::collections::BTreeMap;

use telemetry::metrics::Format;

use super::Dashboard;
use super::history::Series;
use crate::routing::table::DASHBOARD;

/// Indexes into [`Counts`].
pub(super) const REQUESTS: usize = 0;
pub(super) const CLIENT_ERRORS: usize = 1;
pub(super) const SERVER_ERRORS: usize = 2;

/// Numbers of all responses, 4xx responses and 5xx responses.
pub(super) type Counts = [f64; 3];

impl Dashboard {
    /// Samples the number of requests from clients.
    pub(super) async fn sample_requests(&self) -> Series {
        let counts = client_requests(&self.encoded_metrics().await);
        self.history.record("requests", self.clock.now(), &counts)
    }

    /// Returns the number of requests of each route that has received any.
    pub(super) async fn route_requests(&self) -> BTreeMap<String, Counts> {
        route_requests(&self.encoded_metrics().await)
    }

    /// Encoding takes milliseconds with many routes, so it runs off the request threads.
    pub(super) async fn encoded_metrics(&self) -> String {
        let metrics = self.metrics.clone();
        let encoding =
            runtime::spawn_blocking("encode_metrics", move || metrics.encode(Format::OpenMetrics));
        encoding.await.unwrap_or_default()
    }
}

/// Excludes the dashboard's pages and the `/version` requests that its surveys send. Health probes
/// have no request metrics.
fn client_requests(metrics: &str) -> Counts {
    let mut counts = Counts::default();
    for (labels, count) in series(metrics, "http_server_request_duration_seconds_count") {
        let route = label(labels, "http_route");
        if !route.starts_with(DASHBOARD) && route != "/version" {
            add(&mut counts, label(labels, "http_response_status_code"), count);
        }
    }
    counts
}

fn route_requests(metrics: &str) -> BTreeMap<String, Counts> {
    let mut routes = BTreeMap::<String, Counts>::new();
    for (labels, count) in series(metrics, "gateway_route_duration_seconds_count") {
        let counts = routes.entry(label(labels, "route").to_owned()).or_default();
        add(counts, label(labels, "outcome"), count);
    }
    routes
}

/// `outcome` is a status code, a status class, or `error` for a failure that the gateway generated.
fn add(counts: &mut Counts, outcome: &str, count: f64) {
    counts[REQUESTS] += count;
    if outcome.starts_with('4') {
        counts[CLIENT_ERRORS] += count;
    } else if outcome.starts_with('5') || outcome == "error" {
        counts[SERVER_ERRORS] += count;
    }
}

/// The label sets and values of one metric.
pub(super) fn series<'a>(metrics: &'a str, name: &'a str) -> impl Iterator<Item = (&'a str, f64)> {
    metrics.lines().filter_map(move |line| {
        let (labels, value) = line.strip_prefix(name)?.strip_prefix('{')?.rsplit_once("} ")?;
        Some((labels, value.parse().ok()?))
    })
}

/// The values of these labels contain no commas or quotes.
pub(super) fn label<'a>(labels: &'a str, name: &str) -> &'a str {
    let mut pairs = labels.split(',').filter_map(|pair| pair.split_once('='));
    pairs.find(|(key, _)| *key == name).map_or("", |(_, value)| value.trim_matches('"'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_requests_exclude_dashboard_and_split_by_status_class() {
        let line = |(route, status, count)| {
            format!(
                "http_server_request_duration_seconds_count{{http_route=\"{route}\",\
                 http_response_status_code=\"{status}\"}} {count}\n"
            )
        };
        let lines =
            [("/{*path}", 200, 7), ("/{*path}", 503, 2), ("/v1/rpc", 400, 1), ("/ui/keys", 500, 9)];
        assert_eq!(client_requests(&lines.map(line).concat()), [10.0, 1.0, 2.0]);
    }
}
