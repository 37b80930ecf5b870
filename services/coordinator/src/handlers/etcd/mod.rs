//! The etcd-compatible API: etcd's gRPC services, its JSON gateway under `/v3` and `/v3beta`, and
//! `/health`.
//!
//! Each call has one handler. Its extractor and its reply choose the encoding by the [`Protocol`].
//!
//! JSON responses match etcd's byte for byte where clients depend on it: zero fields are omitted, 64-bit
//! integers are strings, errors have etcd's codes and texts, and a stream sends one JSON document
//! per chunk. The content type of a request is ignored. The messages are in [`api::etcd`].
//!
//! Results are those of etcd 3.7. Where 3.7 rejects or omits more than 3.5, only gRPC follows it.
//!
//! **Invariant:** this API never responds with a problem document.

mod auth;
mod call;
mod cluster;
mod convert;
pub(super) mod cors;
mod credentials;
mod election;
mod error;
mod grpc;
mod health;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod openapi;
mod operation_docs;
mod protocol;
mod rejection;
mod request_body;
mod request_stream;
mod require_leader;
mod response;
mod streamed;
mod watch;
mod watch_message;
mod watcher;

use api::etcd::{
    Empty, LeaderRequest, LeaderResponse, LeaseKeepAliveResponse, LeaseRequest, SnapshotResponse,
    WatchRequest, WatchResponse, method,
};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use chassis::RouteTable;
use chassis::limit_overrides::LimitOverride;
use chassis::routing::{MethodRouterExt as _, get, post};
use telemetry::metrics::Registry;

use super::App;
use call::{Call, fast, stream, unary};
pub(crate) use error::EtcdError;
use grpc::GrpcMethod;
pub(super) use grpc::metrics::GrpcMetrics;
pub(super) use openapi::document;
pub(super) use protocol::Protocol;
pub(crate) use rejection::register_error_formats;

/// Routes that are exempt from a chassis limit. Request streams limit each message instead of the
/// body. Waits end with the client, its lease or the drain instead of the request timeout.
pub(crate) const LIMIT_OVERRIDES: &[(&str, LimitOverride)] = &[
    (method::WATCH, LimitOverride::Length),
    ("/v3/watch", LimitOverride::Length),
    ("/v3beta/watch", LimitOverride::Length),
    (method::LEASE_KEEP_ALIVE, LimitOverride::Length),
    ("/v3/lease/keepalive", LimitOverride::Length),
    ("/v3beta/lease/keepalive", LimitOverride::Length),
    (method::LOCK, LimitOverride::Time),
    ("/v3/lock/lock", LimitOverride::Time),
    ("/v3beta/lock/lock", LimitOverride::Time),
    (method::CAMPAIGN, LimitOverride::Time),
    ("/v3/election/campaign", LimitOverride::Time),
    ("/v3beta/election/campaign", LimitOverride::Time),
];

pub(crate) fn routes(app: &App) -> RouteTable<App> {
    let routes = RouteTable::new()
        .route("/health", health_route())
        .route(method::HEALTH_CHECK, post(GrpcMethod(grpc::health::check)))
        .route(method::HEALTH_WATCH, post(GrpcMethod(grpc::health::watch)));
    calls().fold(routes, |routes, call| call.register(routes, app))
}

pub(super) fn grpc_metrics(registry: &Registry) -> GrpcMetrics {
    let paths = calls().filter_map(|call| call.method);
    GrpcMetrics::new(registry, paths.chain([method::HEALTH_CHECK, method::HEALTH_WATCH]))
}

fn calls() -> impl Iterator<Item = Call> {
    [kv_calls(), cluster_calls(), lock_calls(), auth_calls()].into_iter().flatten()
}

fn kv_calls() -> Vec<Call> {
    vec![
        fast("/v3/kv/range", method::RANGE, kv::range),
        fast("/v3/kv/put", method::PUT, kv::put),
        unary("/kv/deleterange", method::DELETE_RANGE, kv::delete_range),
        fast("/v3/kv/txn", method::TXN, kv::txn),
        unary("/kv/compaction", method::COMPACT, kv::compaction).audited(),
        stream::<WatchRequest, WatchResponse, _>("/watch", method::WATCH, watch::watch),
        unary("/lease/grant", method::LEASE_GRANT, lease::grant),
        stream::<LeaseRequest, LeaseKeepAliveResponse, _>(
            "/lease/keepalive",
            method::LEASE_KEEP_ALIVE,
            lease::keep_alive,
        ),
        unary("/lease/revoke", method::LEASE_REVOKE, lease::revoke),
        unary("/lease/timetolive", method::LEASE_TIME_TO_LIVE, lease::time_to_live),
        unary("/lease/leases", method::LEASE_LEASES, lease::leases),
        unary("/kv/lease/revoke", None, lease::revoke),
        unary("/kv/lease/timetolive", None, lease::time_to_live),
        unary("/kv/lease/leases", None, lease::leases),
    ]
}

fn cluster_calls() -> Vec<Call> {
    vec![
        unary("/cluster/member/list", method::MEMBER_LIST, cluster::member_list),
        unary("/cluster/member/add", method::MEMBER_ADD, cluster::member_add).audited(),
        unary("/cluster/member/remove", method::MEMBER_REMOVE, cluster::member_remove).audited(),
        unary("/cluster/member/update", method::MEMBER_UPDATE, cluster::member_update).audited(),
        unary("/cluster/member/promote", method::MEMBER_PROMOTE, cluster::member_promote).audited(),
        unary("/maintenance/status", method::STATUS, maintenance::status),
        unary("/maintenance/alarm", method::ALARM, maintenance::alarm).audited(),
        unary("/maintenance/defragment", method::DEFRAGMENT, maintenance::defragment).audited(),
        unary("/maintenance/hash", method::HASH, maintenance::hash),
        unary("/maintenance/hashkv", method::HASH_KV, maintenance::hash_kv),
        stream::<Empty, SnapshotResponse, _>(
            "/maintenance/snapshot",
            method::SNAPSHOT,
            maintenance::snapshot,
        ),
        unary(
            "/maintenance/transfer-leadership",
            method::MOVE_LEADER,
            maintenance::transfer_leadership,
        )
        .audited(),
        unary("/maintenance/downgrade", method::DOWNGRADE, maintenance::downgrade).audited(),
    ]
}

fn lock_calls() -> Vec<Call> {
    vec![
        unary("/lock/lock", method::LOCK, lock::lock),
        unary("/lock/unlock", method::UNLOCK, lock::unlock),
        unary("/election/campaign", method::CAMPAIGN, election::campaign),
        unary("/election/proclaim", method::PROCLAIM, election::proclaim),
        unary("/election/leader", method::LEADER, election::leader),
        stream::<LeaderRequest, LeaderResponse, _>(
            "/election/observe",
            method::OBSERVE,
            election::observe,
        ),
        unary("/election/resign", method::RESIGN, election::resign),
    ]
}

fn auth_calls() -> Vec<Call> {
    vec![
        unary("/auth/enable", method::AUTH_ENABLE, auth::enable).audited(),
        unary("/auth/disable", method::AUTH_DISABLE, auth::disable).audited(),
        unary("/auth/status", method::AUTH_STATUS, auth::status),
        unary("/auth/authenticate", method::AUTHENTICATE, auth::authenticate),
        unary("/auth/user/add", method::USER_ADD, auth::user_add).audited(),
        unary("/auth/user/get", method::USER_GET, auth::user_get),
        unary("/auth/user/list", method::USER_LIST, auth::user_list),
        unary("/auth/user/delete", method::USER_DELETE, auth::user_delete).audited(),
        unary("/auth/user/changepw", method::USER_CHANGE_PASSWORD, auth::user_change_password)
            .audited(),
        unary("/auth/user/grant", method::USER_GRANT_ROLE, auth::user_grant).audited(),
        unary("/auth/user/revoke", method::USER_REVOKE_ROLE, auth::user_revoke).audited(),
        unary("/auth/role/add", method::ROLE_ADD, auth::role_add).audited(),
        unary("/auth/role/get", method::ROLE_GET, auth::role_get),
        unary("/auth/role/list", method::ROLE_LIST, auth::role_list),
        unary("/auth/role/delete", method::ROLE_DELETE, auth::role_delete).audited(),
        unary("/auth/role/grant", method::ROLE_GRANT_PERMISSION, auth::role_grant).audited(),
        unary("/auth/role/revoke", method::ROLE_REVOKE_PERMISSION, auth::role_revoke).audited(),
    ]
}

pub(super) fn health_route() -> axum::routing::MethodRouter<App> {
    get(health::health).or_options(preflight).fallback(health::only_get)
}

/// Responds to a CORS preflight request.
pub(super) async fn preflight() -> Response {
    cors::open(StatusCode::OK.into_response())
}
