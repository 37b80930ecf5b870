//! Ejects a coordinator, broker or replica node that is paused, partitioned or stopping, or whose disk hangs.
//!
//! Such a node accepts requests and does not respond, so a circuit breaker learns of it only after a
//! timeout. The latency of requests cannot distinguish it from a node with expensive requests. The monitor
//! therefore polls `/readyz`, which reports [how long the node has waited](chassis::probe_waits) for its
//! disk and its quorum. [`verdict`] compares the nodes of a service, and [`NodeHealth`] passes the result
//! to the requests in flight.

mod node_health;
mod verdict;

use std::sync::Arc;
use std::time::Duration;

use chassis::probe_waits::{MONITOR_HEADER, MONITOR_INTERVAL, Waits};
use erased::join_all;
use futures_util::future::BoxFuture;
use http::HeaderValue;
use resilience::{Clock as _, SystemClock};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

pub(crate) use self::node_health::{NodeHealth, RequestKind};
use self::verdict::{Census, NodeHistory, Observation};
use super::fetch::fetch;
use super::health_check::background_request;
use super::pool::Pool;
use super::{Endpoint, Upstreams, health_state};

/// After this time, a probe is repeated on a new connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_BODY_BYTES: usize = 64 * 1024;
const USER_AGENT: &str = "quartet-gateway node monitor";

/// Monitors the nodes of `service`. It never returns.
pub(crate) async fn run(upstreams: &Upstreams, service: &str) {
    let mut nodes = Vec::new();
    loop {
        update_nodes(upstreams, service, &mut nodes);
        let round_end = Instant::now() + MONITOR_INTERVAL;
        let mut observations = Vec::new();
        for node in &mut nodes {
            observations.push(node.observe(round_end));
        }
        join_all(observations).await;
        let census = Census::of(nodes.iter().map(|node| &node.history));
        for node in &nodes {
            node.publish(node.history.verdict(census));
        }
        sleep_until(round_end).await;
    }
}

/// Makes `nodes` match the service's endpoints. A single endpoint has no alternative, and the endpoints
/// of another server, such as etcd, get no probes.
fn update_nodes(upstreams: &Upstreams, service: &str, nodes: &mut Vec<MonitoredNode>) {
    let Some(upstream) = upstreams.get(service) else { return };
    let endpoints = upstream.endpoints.snapshot();
    nodes.retain(|node| endpoints.iter().any(|endpoint| Arc::ptr_eq(endpoint, &node.endpoint)));
    if endpoints.iter().count() < 2 || upstream.quartet_nodes().is_empty() {
        return;
    }
    for endpoint in endpoints.iter() {
        if !nodes.iter().any(|node| Arc::ptr_eq(endpoint, &node.endpoint)) {
            nodes.push(MonitoredNode {
                endpoint: Arc::clone(endpoint),
                pool: upstreams.new_pool(&endpoint.key),
                probe: None,
                history: NodeHistory::default(),
            });
        }
    }
}

struct MonitoredNode {
    endpoint: Arc<Endpoint>,
    /// A pool of its own keeps the probes from waiting behind the clients' requests.
    pool: Pool,
    /// A probe that has outlasted its round.
    probe: Option<BoxFuture<'static, Observation>>,
    history: NodeHistory,
}

impl MonitoredNode {
    async fn observe(&mut self, round_end: Instant) {
        let pending = self
            .probe
            .get_or_insert_with(|| Box::pin(probe(Arc::clone(&self.endpoint), self.pool.clone())));
        let finished = timeout_at(round_end, pending).await.ok();
        if finished.is_some() {
            self.probe = None;
        }
        let has_responded = self.endpoint.value.node_health.take_has_responded();
        let observation = match finished.unwrap_or(Observation::NoResponse) {
            Observation::NoResponse | Observation::Error if has_responded => Observation::Busy,
            observation => observation,
        };
        self.history.record(observation);
    }

    fn publish(&self, verdict: Option<verdict::Fault>) {
        let data = &self.endpoint.value;
        let previous = data.node_health.replace(verdict);
        let endpoint = &self.endpoint.key.address.authority;
        match (previous, verdict) {
            (None, Some(fault)) => {
                tracing::info!(%endpoint, reason = fault.reason(), "ejecting a node");
                data.set_last_failure(fault.reason().to_owned());
                health_state::eject_node(&self.endpoint);
            }
            (Some(_), None) => {
                tracing::info!(%endpoint, "node is no longer ejected");
                health_state::restore_node(&self.endpoint);
            }
            _ => (),
        }
    }
}

impl Drop for MonitoredNode {
    fn drop(&mut self) {
        self.pool.clear();
    }
}

async fn probe(endpoint: Arc<Endpoint>, pool: Pool) -> Observation {
    let mut request = background_request("/readyz", USER_AGENT).expect("the path is valid");
    request.headers_mut().insert(MONITOR_HEADER, HeaderValue::from_static("true"));
    let started = Instant::now();
    let response = fetch(&pool, &endpoint.key.address, request, MAX_BODY_BYTES);
    match timeout(PROBE_TIMEOUT, response).await {
        Ok(Ok(response)) => match Waits::from_headers(response.headers()) {
            Some(waits) => Observation::Report { is_ready: response.status().is_success(), waits },
            // The readiness of an older release is left to the health check.
            None => Observation::Report { is_ready: true, waits: Waits::default() },
        },
        Ok(Err(_)) if started.elapsed() < MONITOR_INTERVAL => Observation::Error,
        Ok(Err(_)) | Err(_) => {
            pool.on_timeout(SystemClock.now());
            Observation::NoResponse
        }
    }
}
