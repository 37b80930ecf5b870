//! The routes of the peer listener.

use std::sync::{Arc, OnceLock};

use api::problem::Code;
use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::response::{IntoResponse, Response};
use chassis::extract::Json;
use chassis::payload::Parts;
use chassis::problem::Problem;
use chassis::routing::{get, post};
use http::header::{CONNECTION, CONTENT_TYPE, UPGRADE};
use http::{HeaderMap, HeaderValue, StatusCode};
use raft_node::PeerService;

use crate::live::link;
use crate::peer_ops::PeerOps;
use crate::route::{causal_time, deferred_reply, peer_probe, wire};

/// The routes of the Raft transport.
const RAFT_PATH: &str = "/peer/v1/{*path}";

/// The dispatcher of peer requests. It is empty until the broker has started.
type StartupCell = Arc<OnceLock<PeerOps>>;

/// Builds the router of the peer listener: peer operations, the time probe, the live link and the Raft
/// transport.
pub(crate) fn router(peer_ops: StartupCell, raft: PeerService) -> Router {
    Router::new()
        .route(wire::PATH, post(serve))
        .route(deferred_reply::PATH, post(fetch_reply))
        .route(peer_probe::PATH, get(time))
        .route(link::PATH, get(live_link))
        .layer(DefaultBodyLimit::max(wire::MAX_BYTES))
        .with_state(peer_ops)
        .route_service(RAFT_PATH, raft)
}

async fn serve(
    State(cell): State<StartupCell>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<impl IntoResponse, Problem> {
    let peer_ops = started(&cell)?;
    let calls = &peer_ops.router.departures.peer_calls;
    let _in_flight = calls.token();
    if calls.is_closed() {
        return Err(Problem::new(Code::Unavailable, "this broker is shutting down; use another"));
    }
    let time = &peer_ops.router.node.time;
    causal_time::receive(time, &headers);
    let reply = peer_ops.dispatch(&body).await?;
    let reply = reply_or_ticket(peer_ops, &headers, reply);
    let time = causal_time::header_value(time).map(|time| [(causal_time::HEADER, time)]);
    Ok(([(CONTENT_TYPE, HeaderValue::from_static(wire::MEDIA_TYPE))], time, reply))
}

fn reply_or_ticket(peer_ops: &PeerOps, request: &HeaderMap, reply: Parts) -> Response {
    // The listener of a draining broker may close before the fetch.
    let is_draining = || peer_ops.router.node.draining.is_cancelled();
    if !request.contains_key(deferred_reply::HEADER) || is_draining() {
        return reply.into_response();
    }
    match peer_ops.router.peers.deferred_replies.defer(reply) {
        Ok(ticket) => ticket.encode().into_response(),
        Err(reply) => reply.into_response(),
    }
}

async fn fetch_reply(State(cell): State<StartupCell>, ticket: Bytes) -> Result<Parts, Problem> {
    let replies = &started(&cell)?.router.peers.deferred_replies;
    let reply = deferred_reply::Ticket::decode(&ticket).and_then(|ticket| replies.take(ticket));
    reply.ok_or_else(|| Problem::new(Code::NotFound, "the reply has expired; retry the request"))
}

async fn time(State(cell): State<StartupCell>) -> Result<Json<peer_probe::TimeResponse>, Problem> {
    let peer_ops = started(&cell)?;
    // Each peer probes at least once per second, so the expiry needs no timer.
    peer_ops.router.peers.deferred_replies.expire();
    Ok(Json(peer_ops.time()))
}

async fn live_link(State(cell): State<StartupCell>, request: Request) -> Result<Response, Problem> {
    started(&cell)?.live_links.accept(request.map(drop))?;
    let headers = [(CONNECTION, "upgrade"), (UPGRADE, link::PROTOCOL)];
    Ok((StatusCode::SWITCHING_PROTOCOLS, headers).into_response())
}

fn started(cell: &StartupCell) -> Result<&PeerOps, Problem> {
    cell.get()
        .ok_or_else(|| Problem::new(Code::Unavailable, "this broker is starting; retry shortly"))
}
