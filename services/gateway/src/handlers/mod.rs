//! The gateway's own HTTP API, and the dispatch of all other requests to the proxy.

mod methods;
mod openapi;
mod plan;
mod routes;
mod rpc;
mod upstreams;

use std::sync::Arc;

use api::gateway::{
    AvailabilityList, MethodList, MethodSpec, Name, RouteList, RouteSpec, ServiceList, UpstreamList,
};
use axum::Router;
use axum::extract::{FromRef, Request};
use axum::response::IntoResponse;
use chassis::FastPath;
use chassis::clock::Clock;
use chassis::problem::Problem;
use client::etcd::Services;
use http::StatusCode;
use tokio::sync::watch;
use utoipa::OpenApi;

use self::openapi::ForGenerators;
use crate::access_log::Logger;
use crate::availability::Availability;
use crate::gateway::Gateway;
use crate::message::target;
use crate::proxy::edge::{self, Edge};
use crate::routing::registry::{Document, Registry};
use crate::routing::routes_file::FileContents;
use crate::routing::table::{is_reserved, service_of};
use crate::rpc::Rpc;
use crate::rpc::async_calls::AsyncCalls;

#[derive(Clone, FromRef)]
pub(crate) struct State {
    pub(crate) gateway: Gateway,
    pub(crate) rpc: Rpc,
    pub(crate) async_calls: AsyncCalls,
    pub(crate) methods: Registry<MethodSpec>,
    pub(crate) routes: Registry<RouteSpec>,
    pub(crate) file: RoutesFileWatch,
    pub(crate) services: ServicesWatch,
    pub(crate) availability: Availability,
    pub(crate) clock: Clock,
}

/// The current contents of the routes file.
#[derive(Clone)]
pub(crate) struct RoutesFileWatch(pub(crate) watch::Receiver<Arc<FileContents>>);

/// The registered service instances; `None` without a coordinator.
#[derive(Clone)]
pub(crate) struct ServicesWatch(pub(crate) Option<watch::Receiver<Arc<Services>>>);

pub(crate) fn router(state: State) -> Router {
    Router::new()
        .merge(rpc::router())
        .merge(methods::router())
        .merge(routes::router())
        .merge(plan::router())
        .merge(upstreams::router())
        // Only reserved paths without a handler get here. The proxy responds with `route-not-found`.
        .route_service("/{*path}", Edge::new(state.gateway.clone()))
        .with_state(state)
}

/// Returns the fast path for proxied requests. It runs before the router, because a route for a
/// host takes precedence over the gateway's own paths.
pub(crate) fn fast_path(gateway: Gateway) -> FastPath {
    let fast_path = match gateway.shared.access_log.clone() {
        Some(log) => {
            FastPath::default().access_log(Logger { log, proxies: gateway.shared.proxies.clone() })
        }
        None => FastPath::default(),
    };
    let proxies = gateway.shared.proxies.clone();
    let fast_path = fast_path.trusted_proxies(move |address| proxies.contains(address));
    let edge = Edge::new(gateway.clone());
    let handler = move |request| edge.handle(request, IntoResponse::into_response);
    fast_path.requests(move |request| pattern(&gateway, request), handler)
}

/// Returns the route pattern of a proxied request, or `None` if the gateway serves the request
/// itself.
fn pattern(gateway: &Gateway, request: &Request) -> Option<&'static str> {
    let path = request.uri().path();
    if path == "/" && edge::is_unrouted_read(gateway, request) {
        // The chassis serves its index.
        return None;
    }
    if !is_reserved(path) || is_claimed(gateway, request) {
        return Some("/{*path}");
    }
    Some(match service_of(path)? {
        "coordinator" => "/coordinator/{*path}",
        "broker" => "/broker/{*path}",
        _ => "/replica/{*path}",
    })
}

/// Returns true if a route has claimed the request's reserved path.
fn is_claimed(gateway: &Gateway, request: &Request) -> bool {
    let table = gateway.shared.table.load();
    let host = || target::host(request.uri(), request.version(), request.headers()).ok()?.host;
    table.has_claims() && !table.is_gateway_path(host().as_deref(), request.uri().path())
}

/// Returns the named document, or the `missing` problem.
async fn get_document<T: Document>(
    registry: &Registry<T>,
    name: &Name,
    missing: fn(&Name) -> Problem,
) -> Result<T, Problem> {
    let documents = registry.loaded().await?;
    documents.entries.get(name.as_str()).cloned().ok_or_else(|| missing(name))
}

/// Deletes the named document, or returns the `missing` problem.
async fn delete_document<T: Document>(
    registry: &Registry<T>,
    name: &Name,
    missing: fn(&Name) -> Problem,
) -> Result<StatusCode, Problem> {
    match registry.delete(name.as_str()).await? {
        true => Ok(StatusCode::NO_CONTENT),
        false => Err(missing(name)),
    }
}

/// The OpenAPI document.
#[derive(OpenApi)]
#[openapi(
    info(
        title = "quartet-gateway",
        description = "API gateway and reverse proxy. Besides the operations listed here, it proxies \
                       `/coordinator/…`, `/broker/…` and `/replica/…` to a healthy endpoint of that \
                       service with the prefix removed, and all other paths according to the \
                       configured routes. Request and response bodies are streamed."
    ),
    tags(
        (name = "routes", description = "Reverse-proxy routes and their traffic policies"),
        (name = "rpc", description = "Synchronous and asynchronous RPC calls, and method registration"),
        (name = "upstreams", description = "Endpoint health, service discovery and availability"),
    ),
    modifiers(&ForGenerators),
    components(schemas(AvailabilityList, MethodList, RouteList, ServiceList, UpstreamList)),
    paths(
        rpc::call,
        rpc::answer,
        methods::list,
        methods::get_one,
        methods::put,
        methods::patch,
        methods::delete,
        routes::list,
        routes::get_one,
        routes::put,
        routes::patch,
        routes::delete,
        plan::plan,
        upstreams::upstreams,
        upstreams::services,
        upstreams::availability,
    )
)]
pub(crate) struct Description;
