//! Active health checks of endpoints, including those that get no traffic.
//!
//! A circuit breaker learns only from failed requests. A check detects a failure earlier, and also
//! detects a node that responds but is starting or draining. Unhealthy endpoints get no traffic
//! while at least half of the endpoints are healthy. Below that panic threshold, the check may be
//! wrong, so all are used. An endpoint that has never passed its check is used only if no other is
//! healthy.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::gateway::latest::RouteSpec;
use bytes::Bytes;
use chassis::grpc;
use erased::join_all;
use http::header::{CONTENT_TYPE, HOST, TE, USER_AGENT};
use http::response::Parts;
use http::{HeaderMap, HeaderValue, Method, Request};
use prost::Message as _;
use resilience::{Clock, SystemClock};
use runtime::Spawn as _;
use tokio::task::JoinHandle;

use super::address::Address;
use super::fetch::fetch;
use super::health_state::{self, Transition};
use super::pool::Pool;
use super::{Endpoint, Upstreams};
use crate::message::rewrite::HeaderMutations;

pub(crate) const INTERVAL: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time for which startup waits for the first checks.
const FIRST_ROUND_TIMEOUT: Duration = Duration::from_secs(1);
/// Bounds of the pause between two searches for checks that are due.
const MIN_PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// A check reads at most this much of a response.
const MAX_BODY_BYTES: usize = 64 * 1024;

const AGENT: &str = "quartet-gateway health check";
const GRPC_METHOD: &str = "/grpc.health.v1.Health/Check";
const SERVING: i32 = 1;

#[derive(prost::Message)]
struct GrpcCheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(prost::Message)]
struct GrpcCheckResponse {
    #[prost(int32, tag = "1")]
    status: i32,
}

/// The settings of an endpoint's check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HealthCheck {
    path: String,
    /// Set if `path` is that of gRPC's health service.
    grpc_service: Option<String>,
    headers: HeaderMap,
    interval: Duration,
    timeout: Duration,
    /// The statuses that pass. If empty, 2xx and 3xx do.
    statuses: Vec<u16>,
}

impl HealthCheck {
    /// A `GET` of `path` with the default settings.
    pub(crate) fn of_path(path: &str) -> Self {
        Self {
            path: path.to_owned(),
            grpc_service: None,
            headers: HeaderMap::new(),
            interval: INTERVAL,
            timeout: TIMEOUT,
            statuses: Vec::new(),
        }
    }

    /// The check of a route, with the `Host` and the added headers of the route's requests.
    pub(crate) fn of_route(route: &RouteSpec) -> Option<Self> {
        let settings = route.health_check.clone().unwrap_or_default();
        let grpc_method = settings.grpc_service.as_ref().map(|_| GRPC_METHOD);
        let path = route.health_path.as_deref().or(grpc_method)?.to_owned();
        let rewrite = route.rewrite.clone().unwrap_or_default();
        let mut headers = HeaderMap::new();
        HeaderMutations::new(&rewrite.request_headers).apply(&mut headers);
        let matched = route.matches.host.clone().filter(|host| !host.starts_with('*'));
        let host = settings.host.or(rewrite.host).or(matched);
        if let Some(host) = host
            && let Ok(host) = HeaderValue::from_bytes(host.as_bytes())
        {
            headers.insert(HOST, host);
        }
        let interval = settings.interval_ms.map_or(INTERVAL, Duration::from_millis);
        Some(Self {
            path,
            grpc_service: settings.grpc_service,
            headers,
            interval,
            timeout: settings.timeout_ms.map_or(TIMEOUT.min(interval), Duration::from_millis),
            statuses: settings.statuses,
        })
    }

    async fn probe(&self, endpoint: &Endpoint) -> Result<(), String> {
        let pool = &endpoint.value.pool;
        let address = &endpoint.key.address;
        let path = &self.path;
        let mut request = background_request(path, AGENT)?;
        request.headers_mut().extend(self.headers.clone());
        let Some(service) = self.grpc_service.clone() else {
            let response = fetch(pool, address, request, MAX_BODY_BYTES).await?;
            endpoint.value.record_node_header(response.headers());
            let status = response.status();
            return match &self.statuses[..] {
                [] if status.is_success() || status.is_redirection() => Ok(()),
                listed if listed.contains(&status.as_u16()) => Ok(()),
                _ => Err(format!("health check GET {path} returned {status}")),
            };
        };
        let message = GrpcCheckRequest { service }.encode_to_vec();
        let length = (message.len() as u32).to_be_bytes();
        *request.body_mut() = [&[0], &length[..], &message].concat().into();
        *request.method_mut() = Method::POST;
        request.headers_mut().insert(CONTENT_TYPE, grpc::MEDIA_TYPE);
        request.headers_mut().insert(TE, HeaderValue::from_static("trailers"));
        let (head, body) = fetch(pool, address, request, MAX_BODY_BYTES).await?.into_parts();
        let reply = body.and_then(|body| GrpcCheckResponse::decode(body.get(5..)?).ok());
        let result = match (grpc::status(&head.headers), reply) {
            (Some(0), Some(GrpcCheckResponse { status: SERVING })) => return Ok(()),
            (Some(0), _) => "NOT_SERVING",
            (Some(status), _) => grpc::status_name(status),
            (None, _) => head.status.as_str(),
        };
        Err(format!("health check {path} returned {result}"))
    }
}

/// Checks every endpoint once, so that the first requests avoid those that fail. A slow check continues
/// in the background.
pub(crate) async fn run_first_round(upstreams: &Upstreams) {
    let round = start_due_checks(upstreams, SystemClock.now());
    let _ = tokio::time::timeout(FIRST_ROUND_TIMEOUT, join_all(round.checks)).await;
}

/// Checks every endpoint that has a health check. It never returns.
pub(crate) async fn run(upstreams: &Upstreams) {
    loop {
        let pause = start_due_checks(upstreams, SystemClock.now()).pause;
        tokio::time::sleep(MIN_PAUSE).await;
        let changed = upstreams.checks_changed.notified();
        let _ = tokio::time::timeout(pause.saturating_sub(MIN_PAUSE), changed).await;
    }
}

/// The checks that were started together.
struct Round {
    checks: Vec<JoinHandle<()>>,
    /// The time until the next check is due.
    pause: Duration,
}

/// Spawns one task per check, so that a hanging endpoint delays no other.
fn start_due_checks(upstreams: &Upstreams, now: Instant) -> Round {
    let tasks = upstreams.tasks();
    let mut round = Round { checks: Vec::new(), pause: MAX_PAUSE };
    for upstream in upstreams.all_with_remote() {
        for (endpoint, settings) in upstream.health_checked_endpoints() {
            if let Some(wait) = health_state::start_check(&endpoint, now, settings.interval) {
                round.pause = round.pause.min(wait);
                continue;
            }
            round.pause = round.pause.min(settings.interval);
            let checks_changed = Arc::clone(&upstreams.checks_changed);
            let checking = Box::pin(async move {
                check(&endpoint, &settings).await;
                if !endpoint.is_healthy() {
                    checks_changed.notify_one();
                }
            });
            round.checks.push(tasks.tracker.spawn_until(
                "health_check",
                tasks.stop.clone(),
                checking,
            ));
        }
    }
    round
}

async fn check(endpoint: &Arc<Endpoint>, settings: &HealthCheck) {
    let HealthCheck { path, timeout, grpc_service, .. } = settings;
    let outcome = tokio::time::timeout(*timeout, settings.probe(endpoint)).await;
    let outcome = outcome.unwrap_or_else(|_| {
        endpoint.value.pool.on_timeout(SystemClock.now());
        let method = if grpc_service.is_some() { "" } else { "GET " };
        Err(format!("health check {method}{path} timed out after {timeout:?}"))
    });
    let result = outcome.as_ref().copied().map_err(String::as_str);
    let authority = &endpoint.key.address.authority;
    match health_state::record(endpoint, settings, result, SystemClock.now()) {
        Transition::Ejected => {
            let reason = result.err();
            tracing::warn!(endpoint = %authority, reason, "endpoint failed its health check");
        }
        Transition::Restored => {
            tracing::info!(endpoint = %authority, "endpoint passed its health check again");
        }
        Transition::None => (),
    }
}

/// Builds a `GET` that is marked as background work, which no Quartet service traces.
pub(crate) fn background_request(
    path: &str,
    user_agent: &'static str,
) -> Result<Request<Bytes>, String> {
    let mut request = Request::new(Bytes::new());
    *request.uri_mut() = path.parse().map_err(|_| format!("invalid health_path `{path}`"))?;
    request.headers_mut().insert(USER_AGENT, HeaderValue::from_static(user_agent));
    telemetry::trace::inject_untraced(request.headers_mut());
    Ok(request)
}

/// Sends a `GET` as background work, and discards the response body.
pub(crate) async fn get(
    pool: &Pool,
    address: &Address,
    path: &str,
    user_agent: &'static str,
) -> Result<Parts, String> {
    let request = background_request(path, user_agent)?;
    let (head, _body) = fetch(pool, address, request, MAX_BODY_BYTES).await?.into_parts();
    Ok(head)
}
