//! Decides whether a request is for an application, for one of Quartet's services, or for the gateway.
//!
//! The fast paths run before the routers, because a route may claim one of the gateway's own paths.

use axum::Router;
use axum::extract::{Request, State};
use axum::routing::any;
use chassis::FastPath;

use crate::access_log::Logger;
use crate::gateway::Gateway;
use crate::message::target;
use crate::proxy::site::SiteHandler;
use crate::proxy::{application, built_in};
use crate::routing::table::{is_below, is_reserved, service_of};

/// The listener that a fast path serves.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Port {
    /// `listen`, without `admin_listen`.
    Shared,
    /// `listen`, with `admin_listen`.
    Traffic,
    Admin,
}

/// Responds to the reserved paths that have no handler with `route-not-found`.
pub(super) fn fallback() -> Router<super::State> {
    let handler = |State(gateway): State<Gateway>, request| built_in::handle(&gateway, request);
    Router::new().route("/{*path}", any(handler))
}

/// Returns the fast path for the proxied requests of a listener.
pub(crate) fn fast_path(state: &super::State, port: Port) -> FastPath {
    let super::State { gateway, sites, .. } = state;
    let proxies = gateway.shared.proxies.clone();
    let mut fast_path = match gateway.shared.access_log.clone() {
        Some(log) => FastPath::default().access_log(Logger { log, proxies: proxies.clone() }),
        None => FastPath::default(),
    };
    if port != Port::Admin {
        let handler = SiteHandler { gateway: gateway.clone(), sites: sites.clone() };
        let matcher = handler.clone();
        fast_path = fast_path.applications(
            move |request| matcher.matches(request),
            move |request| handler.handle(request),
        );
        let matcher = gateway.clone();
        let handler = gateway.clone();
        fast_path = fast_path.applications(
            move |request| is_for_application(&matcher, port, request),
            move |request| application::handle(&handler, request),
        );
    }
    let gateway = gateway.clone();
    fast_path
        .response_headers(sites.clone())
        .requests(service_pattern, move |request| built_in::handle(&gateway, request))
        .trusted_proxies(move |address| proxies.contains(address))
}

fn is_for_application(gateway: &Gateway, port: Port, request: &Request) -> bool {
    let path = request.uri().path();
    let host = || target::host(request.uri(), request.version(), request.headers()).ok()?.host;
    if port == Port::Traffic {
        // The built-in routes and RPC are traffic too, unless a route has their paths.
        let is_built_in = service_of(path).is_some() || is_below(path, api::gateway::RPC);
        return !is_built_in || gateway.shared.table.load().covers(host().as_deref(), path);
    }
    if !is_reserved(path) {
        // The chassis serves its index.
        return path != "/" || !application::is_unrouted_read(gateway, request);
    }
    let table = gateway.shared.table.load();
    table.has_claims() && !table.is_gateway_path(host().as_deref(), path)
}

/// Returns the route pattern of a request for one of Quartet's services.
fn service_pattern(request: &Request) -> Option<&'static str> {
    Some(match service_of(request.uri().path())? {
        "coordinator" => "/coordinator/{*path}",
        "broker" => "/broker/{*path}",
        _ => "/replica/{*path}",
    })
}
