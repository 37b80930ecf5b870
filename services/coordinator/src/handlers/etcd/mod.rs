//! The face of an etcd: its v3 JSON gateway under `/v3` (and `/v3beta`), and `/health`.
//!
//! Byte-compatible with what clients look at: no field that is zero, 64-bit integers as strings,
//! errors with the codes and texts of etcd, streams of one JSON document per chunk. Requests are
//! never refused for their content type.
//!
//! Stricter than etcd: a transaction in which one nested transaction puts a key and a later one
//! deletes it is refused as a duplicate key, for a key changes once per revision. A password that
//! is hashed already (`hashedPassword`) is refused, for nobody could log in with it here.
//!
//! **Invariant:** no answer in here is a problem document.

mod auth;
mod call;
mod cluster;
pub(super) mod cors;
mod election;
mod error;
mod health;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod message;
mod openapi;
mod operation_docs;
mod rejection;
mod request_body;
mod request_stream;
mod require_leader;
mod response;
mod streamed;
mod watch;
mod watcher;

use axum::http::StatusCode;
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use chassis::RouteTable;
use chassis::bounds::Own;

use super::{App, audit};
use call::{Call, call, fast, stream};
pub(crate) use error::EtcdError;
use message::{
    Empty, LeaderRequest, LeaderResponse, LeaseKeepAliveResponse, LeaseRequest, SnapshotResponse,
    WatchRequest, WatchResponse,
};
pub(super) use openapi::described;
pub(crate) use rejection::faces;

/// Streams of requests, each of which is bounded, and waits that end with the caller, its lease or
/// the drain.
pub(crate) const BOUNDS: &[(&str, Own)] = &[
    ("/v3/watch", Own::Length),
    ("/v3beta/watch", Own::Length),
    ("/v3/lease/keepalive", Own::Length),
    ("/v3beta/lease/keepalive", Own::Length),
    ("/v3/lock/lock", Own::Time),
    ("/v3beta/lock/lock", Own::Time),
    ("/v3/election/campaign", Own::Time),
    ("/v3beta/election/campaign", Own::Time),
];

/// Whole paths rather than nested ones: nesting takes every request apart and puts it together
/// again.
pub(crate) fn routes(app: &App) -> RouteTable<App> {
    let health = get(health::health).options(preflight).fallback(health::only_get);
    let routes = RouteTable::new().route("/health", health);
    calls().fold(routes, |routes, (path, Call { method, fast, .. })| {
        let method = match AUDITED.contains(&path) {
            true => method.layer(from_fn_with_state(app.clone(), audit::note)),
            false => method,
        };
        let routes = routes.route(&format!("/v3beta{path}"), method.clone());
        match fast {
            Some(fast) => routes.merge(fast),
            None => routes.route(&format!("/v3{path}"), method),
        }
    })
}

/// What only administrators do, and what changes something.
const AUDITED: &[&str] = &[
    "/kv/compaction",
    "/cluster/member/add",
    "/cluster/member/remove",
    "/cluster/member/update",
    "/cluster/member/promote",
    "/maintenance/alarm",
    "/maintenance/defragment",
    "/maintenance/transfer-leadership",
    "/maintenance/downgrade",
    "/auth/enable",
    "/auth/disable",
    "/auth/user/add",
    "/auth/user/delete",
    "/auth/user/changepw",
    "/auth/user/grant",
    "/auth/user/revoke",
    "/auth/role/add",
    "/auth/role/delete",
    "/auth/role/grant",
    "/auth/role/revoke",
];

/// A path below `/v3` and its handler.
type Route = (&'static str, Call);

fn calls() -> impl Iterator<Item = Route> {
    [keys(), cluster_calls(), turns(), users()].into_iter().flatten()
}

fn keys() -> Vec<Route> {
    vec![
        fast("/v3/kv/range", kv::range),
        fast("/v3/kv/put", kv::put),
        ("/kv/deleterange", call(kv::delete_range)),
        fast("/v3/kv/txn", kv::txn),
        ("/kv/compaction", call(kv::compaction)),
        ("/watch", stream::<WatchRequest, WatchResponse, _>(watch::watch)),
        ("/lease/grant", call(lease::grant)),
        ("/lease/keepalive", stream::<LeaseRequest, LeaseKeepAliveResponse, _>(lease::keep_alive)),
        ("/lease/revoke", call(lease::revoke)),
        ("/lease/timetolive", call(lease::time_to_live)),
        ("/lease/leases", call(lease::leases)),
        ("/kv/lease/revoke", call(lease::revoke)),
        ("/kv/lease/timetolive", call(lease::time_to_live)),
        ("/kv/lease/leases", call(lease::leases)),
    ]
}

fn cluster_calls() -> Vec<Route> {
    vec![
        ("/cluster/member/list", call(cluster::member_list)),
        ("/cluster/member/add", call(cluster::member_add)),
        ("/cluster/member/remove", call(cluster::member_remove)),
        ("/cluster/member/update", call(cluster::member_update)),
        ("/cluster/member/promote", call(cluster::member_promote)),
        ("/maintenance/status", call(maintenance::status)),
        ("/maintenance/alarm", call(maintenance::alarm)),
        ("/maintenance/defragment", call(maintenance::defragment)),
        ("/maintenance/hash", call(maintenance::hash)),
        ("/maintenance/hashkv", call(maintenance::hash_kv)),
        ("/maintenance/snapshot", stream::<Empty, SnapshotResponse, _>(maintenance::snapshot)),
        ("/maintenance/transfer-leadership", call(maintenance::transfer_leadership)),
        ("/maintenance/downgrade", call(maintenance::downgrade)),
    ]
}

fn turns() -> Vec<Route> {
    vec![
        ("/lock/lock", call(lock::lock)),
        ("/lock/unlock", call(lock::unlock)),
        ("/election/campaign", call(election::campaign)),
        ("/election/proclaim", call(election::proclaim)),
        ("/election/leader", call(election::leader)),
        ("/election/observe", stream::<LeaderRequest, LeaderResponse, _>(election::observe)),
        ("/election/resign", call(election::resign)),
    ]
}

fn users() -> Vec<Route> {
    vec![
        ("/auth/enable", call(auth::enable)),
        ("/auth/disable", call(auth::disable)),
        ("/auth/status", call(auth::status)),
        ("/auth/authenticate", call(auth::authenticate)),
        ("/auth/user/add", call(auth::user_add)),
        ("/auth/user/get", call(auth::user_get)),
        ("/auth/user/list", call(auth::user_list)),
        ("/auth/user/delete", call(auth::user_delete)),
        ("/auth/user/changepw", call(auth::user_change_password)),
        ("/auth/user/grant", call(auth::user_grant)),
        ("/auth/user/revoke", call(auth::user_revoke)),
        ("/auth/role/add", call(auth::role_add)),
        ("/auth/role/get", call(auth::role_get)),
        ("/auth/role/list", call(auth::role_list)),
        ("/auth/role/delete", call(auth::role_delete)),
        ("/auth/role/grant", call(auth::role_grant)),
        ("/auth/role/revoke", call(auth::role_revoke)),
    ]
}

/// A browser asks first whether a page may.
pub(super) async fn preflight() -> Response {
    cors::open(StatusCode::OK.into_response())
}
