//! The entry point of requests to users' applications: validates a request and matches its route.

use std::sync::Arc;

use api::gateway::Redirect;
use chassis::cors::Preflight;
use chassis::fast_path::ResponseFuture;
use chassis::limit_overrides::is_grpc;
use chassis::problem::Problem;
use chassis::proxy::{Body, respond};
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{Request, Response, Uri};

use super::built_in::is_read;
use super::errors::{invalid_target, reject_loop, route_not_found};
use super::user_route::{self, RoutedRequest};
use super::{grpc_call, request_id, underscores};
use crate::access_log::record_route;
use crate::gateway::Gateway;
use crate::message::body::BoxBody;
use crate::message::cors;
use crate::message::rewrite::is_at_destination;
use crate::message::target::{self, Target, TargetError};
use crate::routing::table::{Destination, Route, RouteQuery, RouteTable};
use crate::spans;
use crate::upstream::exposure::Audience;

/// Proxies a request by the user routes.
pub(crate) fn handle(gateway: &Gateway, request: Request<Body>) -> ResponseFuture {
    let (head, body) = request.into_parts();
    let is_grpc_call = is_grpc(&head.headers);
    if is_grpc_call {
        spans::grpc::record_request(&head);
    }
    let result = match route_request(gateway, Box::new(head), body, is_grpc_call) {
        Ok(Dispatch::Route(route, mut request)) => {
            let audience =
                if route.restricts_clients { Audience::Trusted } else { gateway.audience };
            let id =
                route.spec().add_request_id.then(|| request_id::assign(gateway, &mut request.head));
            let response: ResponseFuture =
                Box::pin(user_route::serve(gateway.for_audience(audience), route, request));
            return match id {
                Some(id) => request_id::add_to_response(id, response),
                None => response,
            };
        }
        Ok(Dispatch::Reply(response)) => Ok(*response),
        Err(problem) if is_grpc_call => Ok(grpc_call::response(Err(problem))),
        Err(problem) => Err(problem),
    };
    Box::pin(std::future::ready(respond(result)))
}

/// The next step for a valid request.
enum Dispatch {
    /// A local reply.
    Reply(Box<Response<BoxBody>>),
    Route(Arc<Route>, Box<RoutedRequest>),
}

/// One request and one version of the route table.
#[derive(Clone, Copy)]
struct Lookup<'a> {
    gateway: &'a Gateway,
    table: &'a RouteTable,
    target: &'a Target,
    head: &'a Parts,
}

fn route_request(
    gateway: &Gateway,
    mut head: Box<Parts>,
    body: Body,
    is_grpc: bool,
) -> Result<Dispatch, Problem> {
    let target = target::validate(&head).map_err(invalid_target)?;
    if head.uri.path().contains('%') {
        head.uri = normalized(&head.uri).map_err(invalid_target)?;
    }
    let table = gateway.shared.table.load();
    let lookup = Lookup { gateway, table: &table, target: &target, head: &head };
    if let Some(response) = lookup.preflight() {
        return Ok(Dispatch::Reply(Box::new(response)));
    }
    let destination = lookup.with_query(|query| table.find(query));
    let destination = destination.ok_or_else(|| route_not_found(gateway, head.uri.path()))?;
    let route = &destination.route;
    record_route(&head, route);
    telemetry::found_route(&head.method, || {
        if route.spec().exact_path {
            head.uri.path().to_owned()
        } else {
            format!("{}/{{*path}}", route.path(destination.path_index).prefix)
        }
    });
    telemetry::trace::annotate_request("quartet.route", route.name());
    reject_loop(gateway, &head)?;
    lookup.check_headers(route).map_err(invalid_target)?;
    lookup.check_path(&destination).map_err(invalid_target)?;
    if table.has_protected_routes() {
        table.remove_reserved(route, target.host.as_deref(), &mut head.headers);
    }
    let Destination { route, target: upstream_target, path_index, .. } = destination;
    let request = RoutedRequest { head, body, target, upstream_target, path_index, is_grpc };
    Ok(Dispatch::Route(route, Box::new(request)))
}

/// Normalizes the percent-encoding of the path.
fn normalized(uri: &Uri) -> Result<Uri, TargetError> {
    let mut normalized = target::normalize_path(uri.path())?.into_owned();
    if let Some(query) = uri.query() {
        normalized.extend(["?", query]);
    }
    normalized.parse().map_err(|_| TargetError::Ambiguous { construct: "an invalid character" })
}

/// Returns true for a valid GET or HEAD request that no route matches. Returns false while the
/// routes are still loading, because one of them may match.
pub(crate) fn is_unrouted_read(gateway: &Gateway, request: &Request<Body>) -> bool {
    let table = gateway.shared.table.load();
    if !is_read(request.method()) || table.is_loading {
        return false;
    }
    let (mut head, ()) = Request::new(()).into_parts();
    head.method = request.method().clone();
    head.uri = request.uri().clone();
    head.version = request.version();
    head.headers = request.headers().clone();
    head.extensions = request.extensions().clone();
    target::validate(&head).is_ok_and(|target| {
        let lookup = Lookup { gateway, table: &table, target: &target, head: &head };
        lookup.with_query(|query| table.find(query)).is_none()
    })
}

impl Lookup<'_> {
    fn with_query<T>(self, with: impl FnOnce(&RouteQuery) -> T) -> T {
        let Self { gateway, target, head, .. } = self;
        let root = PathAndQuery::from_static("/");
        with(&RouteQuery {
            host: target.host.as_deref(),
            target: head.uri.path_and_query().unwrap_or(&root),
            method: head.method.as_str(),
            headers: &head.headers,
            preflight_headers: "",
            is_at_destination: &|redirect: &Redirect| {
                is_at_destination(redirect, gateway.shared.proxies.scheme(head), target)
            },
        })
    }

    /// Responds to a CORS preflight if the route of the announced request has a CORS policy.
    fn preflight(self) -> Option<Response<BoxBody>> {
        let Preflight { method, headers } =
            Preflight::parse(&self.head.method, &self.head.headers)?;
        let announced = |query: &RouteQuery| {
            self.table.find(&RouteQuery { method, preflight_headers: headers, ..*query })
        };
        let route = self.with_query(announced)?.route;
        route.cors.as_ref().map(|policy| cors::preflight_response(policy, &self.head.headers))
    }

    /// Rejects another spelling of a header that the gateway sets or routes by.
    fn check_headers(self, route: &Route) -> Result<(), TargetError> {
        underscores::check(&self.head.headers, &|is_alias| {
            let mut matched =
                self.table.matched_headers(self.target.host.as_deref(), self.head.uri.path());
            route.managed_headers().any(is_alias) || matched.any(is_alias)
        })
    }

    /// Rejects a path that the upstream could resolve to a resource of another route.
    fn check_path(self, destination: &Destination) -> Result<(), TargetError> {
        let table = self.table;
        let route = &destination.route;
        let path = self.head.uri.path();
        if route.spec().lenient_paths {
            target::check_lenient_path(path)?
        } else {
            target::check_request_path(path)?
        }
        if table.has_protected_routes() {
            self.with_query(|query| table.check_spelling(destination, query))?;
        }
        let Some(decoded) = target::with_decoded_slashes(path)? else { return Ok(()) };
        let target = &decoded.parse().map_err(|_| TargetError::EncodedSlash)?;
        match self.with_query(|query| table.find(&RouteQuery { target, ..*query })) {
            Some(other) if other.route.name() == route.name() => Ok(()),
            _ => Err(TargetError::EncodedSlash),
        }
    }
}
