//! Forwards requests from a replica to the primary, and retries them during a failover.

use std::time::Duration;

use api::headers;
use api::problem::Code;
use api::replica::{BATCH_GET, KEYS, TTL_HEADER};
use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use chassis::problem::Problem;
use chassis::rate_limit::charge_at_peer;
use client::http::{Path, Reply};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, header};

use super::Result;
use super::input::{Call, Key, invalid, key_route, raw_parameter};
use super::problem::forwarded_problem;
use crate::config::{Failover, Role};
use crate::forward::{ForwardedRequest, Forwarder};
use crate::groups::Group;
use crate::groups::rpc::GroupError;
use crate::replica::ReplicaHandle;
use crate::view::RoleState;

/// Response headers that are passed back to the client.
const RESPONSE_HEADERS: [&str; 11] = [
    "content-type",
    "etag",
    "retry-after",
    headers::SESSION,
    headers::ACKED_BY,
    headers::LAG_MS,
    headers::COMMITTED,
    headers::SERVED_BY,
    headers::ROLE,
    headers::NODE,
    TTL_HEADER,
];

pub(super) fn is_replica(replica: &ReplicaHandle) -> bool {
    replica.shared.view.borrow().role == Role::Replica
}

/// Delay between attempts while there is no primary.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Interval at which a forwarded request checks that it still waits for the primary.
const PRIMARY_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time in which the last responses of a replaced primary arrive, as after a switchover.
const LAST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs `attempt`, and retries it during a failover or a slot move.
pub(super) async fn with_retries<T, F: Future<Output = Result<T>>>(
    call: Call<'_>,
    attempt: impl Fn() -> F,
) -> Result<T> {
    loop {
        let result = attempt().await;
        if !should_retry(call, &result) {
            return result;
        }
        // Boxed: a large future that is rarely needed.
        Box::pin(wait_before_retry(call.replica)).await;
    }
}

/// Returns whether to retry after [`wait_before_retry`]. Both retryable codes mean that nothing was
/// executed.
pub(super) fn should_retry<T>(call: Call<'_>, result: &Result<T>) -> bool {
    let Call { replica, parts, deadline } = call;
    let is_retryable = |code| matches!(code, Code::NoLeader | Code::SlotMoving);
    if !result.as_ref().is_err_and(|problem| is_retryable(problem.code())) {
        return false;
    }
    let shared = &replica.shared;
    let is_starting = || is_replica(replica) && shared.survey.is_starting_primary();
    // Only the first hop retries, because it knows the client's deadline.
    (shared.config.replication.awaits_primary() || is_starting())
        && !Forwarder::is_forwarded(&parts.headers)
        && replica.shared.clock.now() + RETRY_DELAY < deadline
        // The client needs the rest of its deadline for another node.
        && !replica.is_in_minority()
}

pub(super) async fn wait_before_retry(replica: &ReplicaHandle) {
    if let Some(groups) = &replica.shared.groups {
        groups.refresh().await;
    }
    tokio::time::sleep(RETRY_DELAY).await;
}

/// Forwards a request to the primary, unless it was already forwarded.
pub(super) async fn forward_to_primary(call: Call<'_>, body: Bytes) -> Result<Response> {
    send_to_primary(call, body).await.map(to_response)
}

/// Like [`forward_to_primary`], but returns the reply with all its headers.
pub(super) async fn send_to_primary(call: Call<'_>, body: Bytes) -> Result<Reply> {
    let primary = primary_to_forward_to(call)?;
    charge_at_peer(&call.parts.extensions);
    tokio::select! {
        biased;
        reply = send(call, &call.replica.shared.forward, &primary, body) => reply,
        () = lost_primary(call.replica, &primary) => Err(abandoned(call, &primary)),
    }
}

/// Resolves shortly after `primary` has been replaced, or this node has been partitioned. A request on
/// a dead connection would otherwise wait until its deadline.
async fn lost_primary(replica: &ReplicaHandle, primary: &str) {
    let is_replaced = || replica.primary_name().is_some_and(|current| current != primary);
    loop {
        tokio::time::sleep(PRIMARY_POLL_INTERVAL).await;
        if is_replaced() || replica.is_in_minority() {
            return tokio::time::sleep(LAST_RESPONSE_TIMEOUT).await;
        }
    }
}

/// Returns the error of a request that `primary` may have received. Only a read can be retried.
fn abandoned(call: Call<'_>, primary: &str) -> Problem {
    let cause = format!(
        "`{primary}` has not responded, and is partitioned from this node or no longer the primary"
    );
    if call.parts.method.is_safe() || is_key_read(call.parts) {
        return Problem::new(Code::NoLeader, format!("{cause}; retry shortly"));
    }
    Problem::new(
        Code::Indeterminate,
        format!("the request was forwarded and its outcome is unknown: {cause}"),
    )
}

/// Returns the name of the primary. Fails if it is unknown, or if the request was already forwarded.
pub(super) fn primary_to_forward_to(call: Call<'_>) -> Result<std::sync::Arc<str>> {
    let Call { replica, parts, .. } = call;
    let primary = match &replica.view().role_state {
        RoleState::Replica { primary, .. } => primary.clone(),
        RoleState::Primary { .. } => None,
    };
    let primary = primary.filter(|_| !Forwarder::is_forwarded(&parts.headers));
    primary.ok_or_else(|| Problem::new(Code::NoLeader, without_primary(replica)))
}

fn without_primary(replica: &ReplicaHandle) -> String {
    if let Some(fault) = &replica.view().fault {
        return format!(
            "this node has stopped replicating; send the request to another node. Cause: {fault}"
        );
    }
    let advice = advice(replica);
    replica.shared.survey.fault().unwrap_or_else(|| {
        format!("this node is a replica and does not know the current primary; {advice}")
    })
}

/// Returns the remedy for a missing primary.
pub(super) fn advice(replica: &ReplicaHandle) -> &'static str {
    match replica.shared.config.replication.failover {
        Failover::Manual => {
            "retry shortly, or promote a running member with POST /v1/replication/promote"
        }
        Failover::Static | Failover::Lease => "retry shortly",
    }
}

/// Forwards a request to the primary of a group in a sharded store.
pub(super) async fn send_to_group(call: Call<'_>, group: &Group, body: Bytes) -> Result<Reply> {
    let groups = call.replica.shared.groups.as_ref();
    let groups = groups.ok_or_else(|| GroupError::NoGroup(group.name.clone()))?;
    let node = if group.name == groups.me() {
        call.replica.primary_name().or_else(|| group.forward.any())
    } else {
        groups.target(group).await
    };
    let node = node.ok_or_else(|| GroupError::NoPrimary(group.name.clone()))?;
    let reply = send(call, &group.forward, &node, body).await;
    reply.inspect_err(|problem| groups.on_failure(group, problem.code()))
}

/// Converts another node's reply to a response.
pub(super) fn to_response(reply: Reply) -> Response {
    let mut response = Response::new(Body::from(reply.body));
    *response.status_mut() = reply.status;
    for (name, value) in response_headers(&reply.headers) {
        response.headers_mut().insert(name, value.clone());
    }
    response
}

/// Forwards a request to `node`.
pub(super) async fn send(
    call: Call<'_>,
    forward: &Forwarder,
    node: &str,
    body: Bytes,
) -> Result<Reply> {
    let Call { replica, parts, deadline } = call;
    let mut request = ForwardedRequest::new(parts, path(parts.uri.path())?, body);
    // The default of releases before 0.5.0 is `eventual`.
    if is_default_read(parts)? {
        let query = request.query.get_or_insert_default();
        query.push_str(if query.is_empty() { "consistency=strong" } else { "&consistency=strong" });
    }
    let left = deadline.saturating_duration_since(replica.shared.clock.now());
    forward
        .send(node, request, left)
        .await
        .map_err(|error| forwarding_problem(error, advice(replica)))
}

/// Returns whether the request is a get, a listing or a batch get.
fn is_key_read(parts: &Parts) -> bool {
    let path = parts.uri.path();
    let has_keys = path.starts_with(KEYS) || key_route(path).is_some();
    path == BATCH_GET || (parts.method.is_safe() && has_keys)
}

/// Returns whether the request is a read that neither names nor implies a consistency level.
fn is_default_read(parts: &Parts) -> Result<bool> {
    let query = parts.uri.query().unwrap_or_default();
    Ok(is_key_read(parts)
        && !parts.headers.contains_key(headers::SESSION)
        && raw_parameter(query, "consistency")?.is_none()
        && raw_parameter(query, "max_lag_ms")?.is_none())
}

/// Builds the path for the next hop. URL normalization would drop `.` and `..` from a key.
fn path(path: &str) -> Result<Path> {
    let Some((route, key)) = key_route(path) else { return Ok(Path::encoded(path)) };
    Path::key(route, &Key::parse(key)?.0).map_err(|error| invalid(&error.detail))
}

fn response_headers(headers: &HeaderMap) -> impl Iterator<Item = (HeaderName, &HeaderValue)> {
    let found = |name| Some((HeaderName::from_static(name), headers.get(name)?));
    RESPONSE_HEADERS.into_iter().filter_map(found)
}

/// Converts a forwarding error, keeping the headers that describe the rejecting node.
fn forwarding_problem(error: client::Error, advice: &str) -> Problem {
    let headers = error.headers().cloned().unwrap_or_default();
    let others = response_headers(&headers).filter(|(name, _)| *name != header::CONTENT_TYPE);
    others.fold(forwarded_problem(error, advice), |problem, (name, value)| {
        problem.with_header(name, value.to_str().unwrap_or_default())
    })
}
