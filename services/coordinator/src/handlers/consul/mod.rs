//! The Consul-compatible HTTP API. It has a listener of its own, because `/v1/kv` and `/v1/txn` mean
//! something else in the native API.
//!
//! Handlers return a [`Problem`](chassis::problem::Problem), which [`error`] renders as Consul's
//! plain text.

mod agent;
mod blocking;
mod call;
mod catalog;
mod check_request;
mod error;
mod fields;
mod forward;
mod health;
mod known_fields;
mod kv;
mod list;
mod observe;
mod params;
mod registration;
mod sessions;
mod shared_node;
mod status;
mod token;
mod txn;

use std::sync::Arc;

use axum::Router;
use axum::middleware::from_fn_with_state;
use axum::routing::MethodRouter;
use chassis::api_conventions::ApiConventions;
use chassis::routing::{MethodRouterExt as _, any, get, put};
use telemetry::metrics::Registry;

use super::{App, host_cors};
use crate::consul::Consul;

pub(super) const CONVENTIONS: ApiConventions = ApiConventions {
    render_error: error::render,
    normalize_token: token::normalize,
    has_own_timeout: blocking::may_block,
};

/// The state of the handlers.
#[derive(Clone)]
struct Api {
    app: App,
    consul: Arc<Consul>,
}

pub(crate) fn routes(app: App, consul: Arc<Consul>, registry: &Registry) -> Router {
    let access = app.inner.access.clone();
    let api = Api { app, consul };
    let forwarded =
        datacenter_routes().route_layer(from_fn_with_state(api.clone(), forward::layer));
    let router = agent_routes()
        .merge(forwarded)
        .route("/{*path}", any(error::no_route))
        .route("/", any(error::no_route))
        .layer(from_fn_with_state(Arc::new(observe::Metrics::new(registry)), observe::layer));
    match access {
        Some(access) => router.with_state(api).layer(from_fn_with_state(access, host_cors::guard)),
        None => router.with_state(api),
    }
}

/// The routes that `?dc=` forwards to another datacenter.
fn datacenter_routes() -> Router<Api> {
    Router::new()
        .merge(named("/v1/kv", get(kv::read).or_put(kv::write).or_delete(kv::delete)))
        .route("/v1/txn", put(txn::run))
        .route("/v1/session/create", put(sessions::create))
        .route("/v1/session/list", get(sessions::list))
        .merge(named("/v1/session/renew", put(sessions::renew)))
        .merge(named("/v1/session/destroy", put(sessions::destroy)))
        .merge(named("/v1/session/info", get(sessions::info)))
        .merge(named("/v1/session/node", get(sessions::of_node)))
        .route(forward::REGISTER, put(registration::catalog_register))
        .route(forward::DEREGISTER, put(registration::catalog_deregister))
        .route("/v1/catalog/nodes", get(catalog::nodes))
        .route("/v1/catalog/services", get(catalog::services))
        .merge(named("/v1/catalog/service", get(catalog::service)))
        .merge(named("/v1/catalog/node", get(catalog::node)))
        .merge(named("/v1/catalog/node-services", get(catalog::node_services)))
        .merge(named("/v1/health/service", get(health::service)))
        .merge(named("/v1/health/checks", get(health::checks)))
        .merge(named("/v1/health/node", get(health::node)))
        .merge(named("/v1/health/state", get(health::state)))
        .route("/v1/status/leader", get(status::leader))
        .route("/v1/status/peers", get(status::peers))
        .route("/v1/operator/raft/configuration", get(status::raft_configuration))
        .route("/v1/operator/autopilot/health", get(status::autopilot_health))
}

/// The routes that ignore `?dc=`, which some clients add to every request.
fn agent_routes() -> Router<Api> {
    Router::new()
        .route("/v1/catalog/datacenters", get(catalog::datacenters))
        .route("/v1/agent/self", get(status::agent_self))
        .route("/v1/agent/members", get(status::members))
        .route("/v1/agent/services", get(agent::services))
        .route("/v1/agent/checks", get(agent::checks))
        .route("/v1/agent/maintenance", put(agent::node_maintenance))
        .route("/v1/agent/service/register", put(registration::register_service))
        // The route of a service ID would take this path, so the chassis leaves its slash alone.
        .route("/v1/agent/service/register/", put(registration::register_service))
        .route("/v1/agent/check/register", put(registration::register_check))
        .merge(named("/v1/agent/service", get(agent::service)))
        .merge(named("/v1/agent/service/deregister", put(agent::deregister_service)))
        .merge(named("/v1/agent/service/maintenance", put(agent::service_maintenance)))
        .merge(named("/v1/agent/check/deregister", put(agent::deregister_check)))
        .merge(named("/v1/agent/check/pass", put(agent::pass)))
        .merge(named("/v1/agent/check/warn", put(agent::warn)))
        .merge(named("/v1/agent/check/fail", put(agent::fail)))
        .merge(named("/v1/agent/check/update", put(agent::update_check)))
        .merge(named("/v1/agent/health/service/name", get(agent::health_by_name)))
        .merge(named("/v1/agent/health/service/id", get(agent::health_by_id)))
}

/// Routes a path that is followed by a name, which may be empty or contain slashes.
fn named(path: &str, methods: MethodRouter<Api>) -> Router<Api> {
    Router::new()
        .route(path, methods.clone())
        .route(&format!("{path}/"), methods.clone())
        .route(&format!("{path}/{{*name}}"), methods)
}
