//! Asks endpoints whether they are well, also those that nobody calls.
//!
//! A breaker learns from requests that fail. A check finds out before one does, and it sees what answers
//! requests but should get none: a node that starts, or empties itself. What is unwell is left out as long
//! as half of them are well; with fewer the check may be wrong, and all are called.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use chassis::problem::chain;
use http::header::{HOST, USER_AGENT};
use http::response::Parts;
use http::{HeaderValue, Request};
use resilience::{Clock, SystemClock};
use tokio_util::sync::CancellationToken;

use crate::gateway::Gateway;
use crate::message::headers::text;
use crate::message::request_body::Content;
use crate::upstream::Endpoint;
use crate::upstream::address::Address;
use crate::upstream::pool::http2;
use crate::upstream::pool::{Pool, Want};

/// Between two checks of an endpoint.
const EVERY: Duration = Duration::from_secs(5);
/// An answer that takes longer is none.
const TIMEOUT: Duration = Duration::from_secs(2);
/// So many checks must fail in a row; one that passes is enough to be well again.
const FAILURES: u32 = 2;

/// Checks all endpoints that have a path for it, until `stop`.
pub(crate) async fn run(gateway: Gateway, stop: CancellationToken) {
    let mut every = tokio::time::interval(EVERY);
    every.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = every.tick() => check_all(&gateway),
        }
    }
}

/// Each in a task of its own: one that hangs delays no other.
fn check_all(gateway: &Gateway) {
    let tasks = gateway.upstreams().tasks();
    for upstream in gateway.upstreams().all() {
        for (endpoint, path) in upstream.checked() {
            let stop = tasks.stop.clone();
            tasks.tracker.spawn(async move {
                stop.run_until_cancelled(Box::pin(check(&endpoint, &path))).await;
            });
        }
    }
}

async fn check(endpoint: &Arc<Endpoint>, path: &str) {
    let outcome = match tokio::time::timeout(TIMEOUT, ask(endpoint, path)).await {
        Ok(outcome) => outcome,
        Err(_) => Err(format!("health check GET {path} timed out after {TIMEOUT:?}")),
    };
    let was_well = endpoint.is_well();
    match outcome {
        Ok(()) => endpoint.value.checked_well(),
        Err(reason) if endpoint.value.checked_unwell() >= FAILURES => {
            if was_well {
                tracing::warn!(endpoint = %endpoint.key.address.authority, reason, "endpoint failed its health check");
            }
            endpoint.value.explain(reason);
            return endpoint.set_well(false);
        }
        Err(_) => return,
    }
    if !was_well {
        tracing::info!(endpoint = %endpoint.key.address.authority, "endpoint passed its health check again");
    }
    endpoint.set_well(true);
}

async fn ask(endpoint: &Endpoint, path: &str) -> Result<(), String> {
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
    let checkout = pool.checkout(Want::Any, SystemClock.now()).await;
    let mut connection = checkout.map_err(|error| chain(&error))?;
    let body = Content::NOTHING.attempt().ok_or("cannot build the health check request")?;
    let mut request = Request::new(body);
    *request.uri_mut() = path.parse().map_err(|_| format!("invalid health_path `{path}`"))?;
    request.headers_mut().insert(HOST, text(&address.authority));
    if connection.is_http2() {
        request = http2::addressed(request, address);
    }
    request.headers_mut().insert(USER_AGENT, HeaderValue::from_static(user_agent));
    telemetry::trace::inject_untraced(request.headers_mut());
    let answer = connection.send(request).await;
    let mut answer = answer.map_err(|error| chain(&error.into_error()))?;
    while let Some(frame) = poll_fn(|cx| connection.poll_frame(answer.body_mut(), cx)).await {
        frame.map_err(|error| chain(&error))?;
    }
    connection.give_back(SystemClock.now());
    Ok(answer.into_parts().0)
}
