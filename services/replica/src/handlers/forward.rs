//! Requests that only the primary can answer, on a node that is not.

use std::time::{Duration, Instant};

use api::headers;
use api::problem::Code;
use api::replica::{KEY, KEYS};
use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use chassis::problem::Problem;
use client::http::{Path, Reply};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, header};

use super::input::{Key, invalid};
use super::problem::passed_on;
use crate::config::{Failover, Role};
use crate::forward::{Forward, Passing, left};
use crate::replica::ReplicaHandle;
use crate::view::Side;

/// Headers of the primary's answer that the caller gets.
const ANSWERED: [&str; 10] = [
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
];

/// Whether this node has to ask the primary.
pub(super) fn is_elsewhere(replica: &ReplicaHandle) -> bool {
    replica.view().role == Role::Replica
}

/// Between two looks whether there is a primary.
const PAUSE: Duration = Duration::from_millis(50);

/// Whether to try again after [`pause`]: where members choose their primary, a change of it is worth
/// waiting for. An answer that there is none means that nothing was done.
pub(super) fn is_worth_waiting<T>(
    replica: &ReplicaHandle,
    headers: &HeaderMap,
    answer: &Result<T, Problem>,
    until: Instant,
) -> bool {
    let passes = |code| matches!(code, Code::NoLeader | Code::SlotMoving);
    if !answer.as_ref().is_err_and(|problem| passes(problem.code())) {
        return false;
    }
    // Of two nodes that both wait, only the first knows the caller's patience.
    replica.shared.config.replication.awaits_primary()
        && !Forward::is_passed_on(headers)
        && replica.shared.clock.now() + PAUSE < until
}

pub(super) async fn pause(replica: &ReplicaHandle) {
    if let Some(groups) = &replica.shared.groups {
        // A large future, and rarely needed.
        Box::pin(groups.look()).await;
    }
    tokio::time::sleep(PAUSE).await;
}

/// Passes a request on, once, and answers what the primary answers.
pub(super) async fn pass_on(
    replica: &ReplicaHandle,
    parts: &Parts,
    body: Bytes,
    until: Instant,
) -> Result<Response, Problem> {
    let primary = match &replica.view().side {
        Side::Replica { primary, .. } => primary.clone(),
        Side::Primary { .. } => None,
    };
    let Some(primary) = primary.filter(|_| !Forward::is_passed_on(&parts.headers)) else {
        return Err(Problem::new(Code::NoLeader, without_primary(replica)));
    };
    pass_to(replica, (&replica.shared.forward, &primary), (parts, body), until).await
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

/// What to do where there is no primary.
pub(super) fn advice(replica: &ReplicaHandle) -> &'static str {
    match replica.shared.config.replication.failover {
        Failover::Manual => {
            "retry shortly, or promote a running member with POST /v1/replication/promote"
        }
        Failover::Static | Failover::Lease => "retry shortly",
    }
}

/// Passes a request on to a node, and answers what it answers.
pub(super) async fn pass_to(
    replica: &ReplicaHandle,
    (forward, node): (&Forward, &str),
    (parts, body): (&Parts, Bytes),
    until: Instant,
) -> Result<Response, Problem> {
    let reply = ask(replica, (forward, node), (parts, body), until).await?;
    let mut response = Response::new(Body::from(reply.body));
    *response.status_mut() = reply.status;
    for (name, value) in answered(&reply.headers) {
        response.headers_mut().insert(name, value.clone());
    }
    Ok(response)
}

/// Passes a request on to a node.
pub(super) async fn ask(
    replica: &ReplicaHandle,
    (forward, node): (&Forward, &str),
    (parts, body): (&Parts, Bytes),
    until: Instant,
) -> Result<Reply, Problem> {
    let passing = Passing {
        method: parts.method.clone(),
        path: path(parts.uri.path())?,
        query: parts.uri.query().map(str::to_owned),
        headers: parts.headers.clone(),
        body,
    };
    let left = left(until, replica.shared.clock.now());
    forward.send(node, passing, left).await.map_err(|error| refused(error, advice(replica)))
}

/// A path for the next hop. URLs lose `.` and `..` on their way: they would name another key.
fn path(path: &str) -> Result<Path, Problem> {
    let Some(key) = path.strip_prefix(KEYS).and_then(|key| key.strip_prefix('/')) else {
        return Ok(Path::encoded(path));
    };
    Path::key(KEY, &Key::parse(key)?.0).map_err(|error| invalid(&error.detail))
}

fn answered(headers: &HeaderMap) -> impl Iterator<Item = (HeaderName, &HeaderValue)> {
    let found = |name| Some((HeaderName::from_static(name), headers.get(name)?));
    ANSWERED.into_iter().filter_map(found)
}

/// Also who refuses, and in what state, is the primary's answer.
fn refused(error: client::Error, advice: &str) -> Problem {
    let headers = error.headers().cloned().unwrap_or_default();
    let others = answered(&headers).filter(|(name, _)| *name != header::CONTENT_TYPE);
    others.fold(passed_on(error, advice), |problem, (name, value)| {
        problem.with_header(name, value.to_str().unwrap_or_default())
    })
}
