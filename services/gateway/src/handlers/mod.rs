//! The gateway's own HTTP API, and the dispatch of all other requests to the proxy.

pub(crate) mod dispatch;
mod methods;
mod openapi;
mod plan;
mod routes;
mod rpc;
mod sites;
mod upstreams;

use std::sync::Arc;

use api::gateway::latest::{RouteList, RouteSpec, SiteList};
use api::gateway::{AvailabilityList, MethodList, MethodSpec, Name, ServiceList, UpstreamList};
use axum::Router;
use axum::extract::FromRef;
use chassis::clock::Clock;
use chassis::problem::Problem;
use chassis::resource::WriteOptions;
use client::etcd::Services;
use http::StatusCode;
use tokio::sync::watch;
use utoipa::OpenApi;

use self::openapi::{ForGenerators, Resources};
use crate::availability::Availability;
use crate::gateway::Gateway;
use crate::routing::registry::{Document, Registry};
use crate::routing::routes_file::FileContents;
use crate::rpc::Rpc;
use crate::rpc::async_calls::AsyncCalls;
use crate::sites::Sites;
use crate::upstream::exposure::Audience;

#[derive(Clone, FromRef)]
pub(crate) struct State {
    pub(crate) gateway: Gateway,
    pub(crate) rpc: Rpc,
    pub(crate) async_calls: AsyncCalls,
    pub(crate) methods: Registry<MethodSpec>,
    pub(crate) routes: Registry<RouteSpec>,
    pub(crate) sites: Arc<Sites>,
    pub(crate) file: RoutesFileWatch,
    pub(crate) services: ServicesWatch,
    pub(crate) availability: Availability,
    pub(crate) clock: Clock,
}

impl State {
    /// Returns the state for a listener whose clients are `audience`.
    pub(crate) fn for_audience(&self, audience: Audience) -> Self {
        let mut state = self.clone();
        state.gateway.audience = audience;
        state.rpc.gateway.audience = audience;
        state.async_calls = self.async_calls.for_audience(audience);
        state
    }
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
        .merge(sites::router())
        .merge(plan::router())
        .merge(upstreams::router())
        .merge(dispatch::fallback())
        .with_state(state)
}

/// Returns the part of the API that stays on the traffic listener if there is an admin listener.
pub(crate) fn traffic_router(state: State) -> Router {
    rpc::router().merge(dispatch::fallback()).with_state(state)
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
    options: &WriteOptions,
    missing: fn(&Name) -> Problem,
) -> Result<StatusCode, Problem> {
    if registry.delete_if(name, options).await? {
        Ok(StatusCode::NO_CONTENT)
    } else {
        Err(missing(name))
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
        (name = "sites", description = "Certificates, HTTPS redirects and response headers of hosts"),
        (name = "upstreams", description = "Endpoint health, service discovery and availability"),
    ),
    modifiers(&ForGenerators, &Resources),
    components(schemas(AvailabilityList, MethodList, RouteList, ServiceList, SiteList, UpstreamList)),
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
        sites::list,
        sites::get_one,
        sites::put,
        sites::patch,
        sites::delete,
        plan::plan,
        upstreams::upstreams,
        upstreams::services,
        upstreams::availability,
    )
)]
pub(crate) struct Description;
