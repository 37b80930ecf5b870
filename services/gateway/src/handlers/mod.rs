//! The gateway's own paths, and behind all of them the way to the upstreams.

mod methods;
mod routes;
mod rpc;
mod upstreams;

pub(crate) use crate::authz::RULES;
use crate::ui::Dashboard;

use std::sync::Arc;

use api::gateway::{MethodSpec, Name, RouteSpec};
use api::problem::Code;
use axum::Router;
use axum::extract::{FromRef, Request};
use axum::response::IntoResponse;
use chassis::Front;
use chassis::clock::Clock;
use chassis::problem::Problem;
use client::etcd::Services;
use http::StatusCode;
use tokio::sync::watch;
use utoipa::OpenApi;

use crate::access_log::Logger;
use crate::availability::Availability;
use crate::gateway::Gateway;
use crate::message::error_cause;
use crate::message::target;
use crate::proxy::edge::{self, Edge};
use crate::routing::registry::{Document, Registry, RegistryError, Written};
use crate::routing::routes_file::Known;
use crate::routing::table::{is_reserved, service_of};
use crate::rpc::Rpc;
use crate::rpc::async_calls::Later;

/// What the handlers share.
#[derive(Clone, FromRef)]
pub(crate) struct State {
    pub(crate) gateway: Gateway,
    pub(crate) rpc: Rpc,
    pub(crate) later: Later,
    pub(crate) methods: Registry<MethodSpec>,
    pub(crate) routes: Registry<RouteSpec>,
    pub(crate) file: InFile,
    pub(crate) services: Registered,
    pub(crate) availability: Availability,
    pub(crate) clock: Clock,
    pub(crate) dashboard: Dashboard,
}

/// What the routes file says.
#[derive(Clone)]
pub(crate) struct InFile(pub(crate) watch::Receiver<Arc<Known>>);

/// What the coordinator knows, if there is one.
#[derive(Clone)]
pub(crate) struct Registered(pub(crate) Option<watch::Receiver<Arc<Services>>>);

/// The gateway's own routes.
pub(crate) fn router(state: State) -> Router {
    Router::new()
        .merge(rpc::router())
        .merge(methods::router())
        .merge(routes::router())
        .merge(upstreams::router())
        .merge(crate::ui::router())
        // Only reserved paths without a handler get here. The proxy responds with `route-not-found`.
        .route_service("/{*path}", Edge::new(state.gateway.clone()))
        .with_state(state)
}

/// The proxied requests. They are matched before the router, because a route for a host takes precedence
/// over the gateway's own paths.
pub(crate) fn front(gateway: Gateway) -> Front {
    let front = match gateway.shared.access_log.clone() {
        Some(log) => {
            Front::default().access_log(Logger { log, proxies: gateway.shared.proxies.clone() })
        }
        None => Front::default(),
    };
    let proxies = gateway.shared.proxies.clone();
    let front = front.trusted_proxies(move |address| proxies.contain(address));
    let edge = Edge::new(gateway.clone());
    let answer = move |request| edge.answer(request, IntoResponse::into_response);
    front.requests(move |request| pattern(&gateway, request), answer)
}

/// The route pattern of a proxied request, or `None` if the gateway serves the request itself.
fn pattern(gateway: &Gateway, request: &Request) -> Option<&'static str> {
    let path = request.uri().path();
    if path == "/" && edge::is_unrouted_read(gateway, request) {
        // The chassis serves its index.
        return None;
    }
    if !is_reserved(path) || is_taken(gateway, request) {
        return Some("/{*path}");
    }
    Some(match service_of(path)? {
        "coordinator" => "/coordinator/{*path}",
        "broker" => "/broker/{*path}",
        _ => "/replica/{*path}",
    })
}

/// Whether a route takes this reserved path.
fn is_taken(gateway: &Gateway, request: &Request) -> bool {
    let table = gateway.shared.table.load();
    let to = || target::host((request.uri(), request.version()), request.headers()).ok()?.host;
    !table.keeps_all() && !table.keeps(to().as_deref(), request.uri().path())
}

/// The answer to a PUT.
impl From<Written> for StatusCode {
    fn from(written: Written) -> Self {
        match written {
            Written::Created => Self::CREATED,
            Written::Replaced => Self::OK,
        }
    }
}

/// The document of this name.
async fn stored<T: Document>(
    registry: &Registry<T>,
    name: &Name,
    missing: fn(&Name) -> Problem,
) -> Result<T, Problem> {
    let known = registry.known().await?;
    known.entries.get(name.as_str()).cloned().ok_or_else(|| missing(name))
}

/// Deletes the document of this name, if there is one.
async fn remove<T: Document>(
    registry: &Registry<T>,
    name: &Name,
    missing: fn(&Name) -> Problem,
) -> Result<StatusCode, Problem> {
    match registry.delete(name.as_str()).await? {
        true => Ok(StatusCode::NO_CONTENT),
        false => Err(missing(name)),
    }
}

impl From<RegistryError> for Problem {
    fn from(error: RegistryError) -> Self {
        let code = match error {
            RegistryError::Patch(problem) => return problem,
            RegistryError::NoCoordinator
            | RegistryError::Unreachable(_)
            | RegistryError::NotYetKnown => Code::Unavailable,
            RegistryError::Rejected(ref error) => rejection_code(error),
            RegistryError::Undecodable(_) | RegistryError::Contended => Code::Conflict,
            RegistryError::Indeterminate(_) => Code::Indeterminate,
            RegistryError::TooMany => Code::LimitReached,
            RegistryError::Invalid(_) => Code::InvalidRequest,
        };
        Self::from_error(code, &error)
    }
}

/// The code under which an error response of the coordinator is relayed.
fn rejection_code(error: &client::Error) -> Code {
    match error.status {
        // `coordinator.endpoints` is wrong; a 404 would read as "no such route".
        Some(StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED) | None => Code::BadGateway,
        Some(StatusCode::SERVICE_UNAVAILABLE) => Code::Unavailable,
        Some(status) => error.known_code().unwrap_or_else(|| error_cause::code_of(status)),
    }
}

/// The API's description.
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
        upstreams::upstreams,
        upstreams::services,
        upstreams::availability,
    )
)]
pub(crate) struct Description;
