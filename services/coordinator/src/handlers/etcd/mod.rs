//! The etcd-compatible API: etcd's v3 JSON gateway under `/v3` and `/v3beta`, and `/health`.
//!
//! Responses match etcd's byte for byte where clients depend on it: zero fields are omitted, 64-bit
//! integers are strings, errors have etcd's codes and texts, and a stream sends one JSON document
//! per chunk. The content type of a request is ignored. The messages are in [`api::etcd`].
//!
//! It is stricter than etcd in two cases. A key changes once per revision, so a put in one nested
//! transaction and a delete of that key in a later one is rejected as a duplicate key.
//! `hashedPassword` is rejected, because this server cannot verify etcd's hashes.
//!
//! **Invariant:** this API never responds with a problem document.

mod auth;
mod call;
mod cluster;
mod convert;
pub(super) mod cors;
mod election;
mod error;
mod health;
mod kv;
mod lease;
mod lock;
mod maintenance;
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

use api::etcd::{
    Empty, LeaderRequest, LeaderResponse, LeaseKeepAliveResponse, LeaseRequest, SnapshotResponse,
    WatchRequest, WatchResponse,
};
use axum::http::StatusCode;
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use chassis::RouteTable;
use chassis::limit_overrides::LimitOverride;

use super::{App, audit};
use call::{Call, call, fast, stream};
pub(crate) use error::EtcdError;
pub(super) use openapi::document;
pub(crate) use rejection::error_formats;

/// Routes that are exempt from a chassis limit. Request streams limit each message instead of the
/// body. Waits end with the client, its lease or the drain instead of the request timeout.
pub(crate) const LIMIT_OVERRIDES: &[(&str, LimitOverride)] = &[
    ("/v3/watch", LimitOverride::Length),
    ("/v3beta/watch", LimitOverride::Length),
    ("/v3/lease/keepalive", LimitOverride::Length),
    ("/v3beta/lease/keepalive", LimitOverride::Length),
    ("/v3/lock/lock", LimitOverride::Time),
    ("/v3beta/lock/lock", LimitOverride::Time),
    ("/v3/election/campaign", LimitOverride::Time),
    ("/v3beta/election/campaign", LimitOverride::Time),
];

/// Registers each route by its full path, because a nested router rewrites the URI of every
/// request.
pub(crate) fn routes(app: &App) -> RouteTable<App> {
    let health = get(health::health).options(preflight).fallback(health::only_get);
    let routes = RouteTable::new().route("/health", health);
    calls().fold(routes, |routes, (path, Call { method, fast, .. })| {
        let method = match AUDITED.contains(&path) {
            true => method.layer(from_fn_with_state(app.clone(), audit::log)),
            false => method,
        };
        let routes = routes.route(&format!("/v3beta{path}"), method.clone());
        match fast {
            Some(fast) => routes.merge(fast),
            None => routes.route(&format!("/v3{path}"), method),
        }
    })
}

/// The administrative calls that change state.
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
    [kv_calls(), cluster_calls(), lock_calls(), auth_calls()].into_iter().flatten()
}

fn kv_calls() -> Vec<Route> {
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

fn lock_calls() -> Vec<Route> {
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

fn auth_calls() -> Vec<Route> {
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

/// Responds to a CORS preflight request.
pub(super) async fn preflight() -> Response {
    cors::open(StatusCode::OK.into_response())
}
