//! Active health checks of endpoints, including those that get no traffic.
//!
//! A circuit breaker learns only from failed requests. A check detects a failure earlier, and also
//! detects a node that responds but is starting or draining. Unhealthy endpoints get no traffic
//! while at least half of the endpoints are healthy. Below that panic threshold, the check may be
//! wrong, so all are used.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use chassis::problem::chain;
use http::header::{HOST, USER_AGENT};
use http::response::Parts;
use http::{HeaderValue, Request};
use resilience::{Clock, SystemClock};
use tokio_util::sync::CancellationToken;

use super::address::Address;
use super::pool::{Freshness, Pool, http2};
use super::{Endpoint, Upstreams};
use crate::message::headers::text;
use crate::message::request_body::RequestBody;

const INTERVAL: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(2);
/// Consecutive failed checks that mark an endpoint unhealthy. One passing check restores it.
const UNHEALTHY_THRESHOLD: u32 = 2;

/// Checks every endpoint that has a health check path, until `stop` is cancelled.
pub(crate) async fn run(upstreams: &Upstreams, stop: CancellationToken) {
    let mut interval = tokio::time::interval(INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = interval.tick() => check_all(upstreams),
        }
    }
}

/// Spawns one task per check, so that a hanging endpoint delays no other.
fn check_all(upstreams: &Upstreams) {
    let tasks = upstreams.tasks();
    for upstream in upstreams.all_with_remote() {
        for (endpoint, path) in upstream.health_checked_endpoints() {
            let stop = tasks.stop.clone();
            tasks.tracker.spawn(async move {
                stop.run_until_cancelled(Box::pin(check(&endpoint, &path))).await;
            });
        }
    }
}

async fn check(endpoint: &Arc<Endpoint>, path: &str) {
    let outcome = match tokio::time::timeout(TIMEOUT, probe(endpoint, path)).await {
        Ok(outcome) => outcome,
        Err(_) => Err(format!("health check GET {path} timed out after {TIMEOUT:?}")),
    };
    let was_healthy = endpoint.is_healthy();
    match outcome {
        Ok(()) => endpoint.value.reset_failed_checks(),
        Err(reason) if endpoint.value.count_failed_check() >= UNHEALTHY_THRESHOLD => {
            if was_healthy {
                tracing::warn!(endpoint = %endpoint.key.address.authority, reason, "endpoint failed its health check");
            }
            endpoint.value.set_last_failure(reason);
            return endpoint.set_healthy(false);
        }
        Err(_) => return,
    }
    if !was_healthy {
        tracing::info!(endpoint = %endpoint.key.address.authority, "endpoint passed its health check again");
    }
    endpoint.set_healthy(true);
}

async fn probe(endpoint: &Endpoint, path: &str) -> Result<(), String> {
    let agent = "quartet-gateway health check";
    let status = get(&endpoint.value.pool, &endpoint.key.address, path, agent).await?.status;
    match status.is_success() || status.is_redirection() {
        true => Ok(()),
        false => Err(format!("health check GET {path} returned {status}")),
    }
}

/// Sends a `GET` request past the balancer and the breaker, and discards the response body. It is
/// background work, which no Quartet service traces.
pub(crate) async fn get(
    pool: &Pool,
    address: &Address,
    path: &str,
    user_agent: &'static str,
) -> Result<Parts, String> {
    let checkout = pool.checkout(Freshness::Any, SystemClock.now()).await;
    let mut connection = checkout.map_err(|error| chain(&error))?;
    let body = RequestBody::EMPTY.attempt().ok_or("cannot build the health check request")?;
    let mut request = Request::new(body);
    *request.uri_mut() = path.parse().map_err(|_| format!("invalid health_path `{path}`"))?;
    request.headers_mut().insert(HOST, text(&address.authority));
    if connection.is_http2() {
        request = http2::to_http2(request, address);
    }
    request.headers_mut().insert(USER_AGENT, HeaderValue::from_static(user_agent));
    telemetry::trace::inject_untraced(request.headers_mut());
    let response = connection.send(request).await;
    let mut response = response.map_err(|error| chain(&error.into_error()))?;
    while let Some(frame) = poll_fn(|cx| connection.poll_frame(response.body_mut(), cx)).await {
        frame.map_err(|error| chain(&error))?;
    }
    connection.release(SystemClock.now());
    Ok(response.into_parts().0)
}
