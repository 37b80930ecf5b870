//! The proxy's entry point: validates a downstream request, matches a route and forwards it.
//!
//! Every request for a path that is not the gateway's own arrives here. Bodies are streamed in both
//! directions.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use api::gateway::Redirect;
use chassis::cors::Preflight;
use chassis::limit_overrides::is_grpc;
use chassis::problem::Problem;
use http::header::{ACCEPT, LOCATION};
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri};
use tower::Service;

use super::errors::{ProxyResult, call_problem, invalid_target, reject_loop, route_not_found};
use super::forward::{Forwarding, prepare};
use super::user_route::RoutedRequest;
use super::{prefix, underscores, user_route};
use crate::access_log::record_route;
use crate::gateway::{Gateway, PreparedCall};
use crate::message::body::{BoxBody, SendBody, full};
use crate::message::headers::text;
use crate::message::request_body::RequestBody;
use crate::message::rewrite::is_at_destination;
use crate::message::target::{self, Target, TargetError};
use crate::message::{cors, grpc};
use crate::routing::table::{Destination, Route, RouteQuery, SERVICE_POLICY};
use crate::spans;

/// The tower service for proxied requests.
#[derive(Clone)]
pub(crate) struct Edge {
    gateway: Gateway,
}

impl Edge {
    pub(crate) fn new(gateway: Gateway) -> Self {
        Self { gateway }
    }

    /// Proxies one request. `convert` maps the result inside the same boxed future, which saves the
    /// caller another allocation.
    pub(crate) fn handle<T: 'static>(
        &self,
        request: Request<impl SendBody>,
        convert: fn(ProxyResult) -> T,
    ) -> BoxFuture<T> {
        let gateway = self.gateway.clone();
        let (parts, body) = request.into_parts();
        let body = match body.is_end_stream() || chassis::is_body_received(&parts.extensions) {
            true => RequestBody::new(body),
            false => RequestBody::uploading(body),
        };
        let is_grpc_call = is_grpc(&parts.headers);
        if is_grpc_call {
            spans::grpc::record_request(&parts);
        }
        let finish = move |result: ProxyResult| {
            if !is_grpc_call {
                return convert(result);
            }
            spans::grpc::record_response(&result);
            convert(result.or_else(|problem| Ok(grpc::local_reply(&problem))))
        };
        match route_request(&gateway, Box::new(parts), body) {
            Ok(Dispatch::Route(route, request)) => {
                Box::pin(async move { finish(user_route::serve(&gateway, route, request).await) })
            }
            Ok(Dispatch::Service { call, prefix }) => Box::pin(async move {
                let mut result = gateway.execute(call).await;
                if let Ok(response) = &mut result {
                    prefix::rewrite_location(response, &prefix);
                }
                finish(result.map_err(|error| call_problem(&gateway, error)))
            }),
            Ok(Dispatch::Reply(response)) => Box::pin(async move { finish(Ok(*response)) }),
            Err(problem) => Box::pin(async move { finish(Err(problem)) }),
        }
    }
}

/// The next step for a valid request.
enum Dispatch {
    /// A local reply.
    Reply(Box<Response<BoxBody>>),
    /// A call to one of Quartet's services, which was reached under `prefix`.
    Service {
        call: PreparedCall,
        prefix: HeaderValue,
    },
    Route(Arc<Route>, Box<RoutedRequest>),
}

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

impl<B: SendBody> Service<Request<B>> for Edge {
    type Response = ProxyResult;
    type Error = Infallible;
    type Future = BoxFuture<Result<ProxyResult, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        self.handle(request, Ok)
    }
}

/// Validates a request and matches it against the route table.
fn route_request(
    gateway: &Gateway,
    mut head: Box<Parts>,
    body: RequestBody,
) -> Result<Dispatch, Problem> {
    let target = target::validate(&head).map_err(invalid_target)?;
    normalize(gateway, &target, &mut head.uri)?;
    if let Some(response) = preflight(gateway, &target, &head) {
        return Ok(Dispatch::Reply(Box::new(response)));
    }
    let destination = find(gateway, &target, &head, head.method.as_str(), "");
    let destination = destination.ok_or_else(|| route_not_found(gateway, head.uri.path()))?;
    reject_loop(gateway, &head)?;
    underscores::check(gateway, &head, &target, &destination).map_err(invalid_target)?;
    match destination {
        Destination::Service(service, upstream_target) => {
            let prefix = prefix::forwarded(gateway, &head, &prefix::of_service(service));
            if let Some(redirect) = index_redirect(service, &prefix, &head) {
                return Ok(Dispatch::Reply(Box::new(redirect)));
            }
            spans::name_request(service, upstream_target.path(), &head);

            let forwarding = Forwarding {
                is_long_poll: is_long_poll(&head, &upstream_target),
                prefix: Some(prefix.clone()),
                ..Forwarding::to(service, upstream_target, SERVICE_POLICY)
            };
            Ok(Dispatch::Service { call: prepare(gateway, head, body, target, forwarding), prefix })
        }
        Destination::Route(route, upstream_target) => {
            record_route(&head, &route);
            telemetry::found_route(&head.method, || format!("{}/{{*path}}", route.prefix()));
            telemetry::trace::annotate_request("quartet.route", route.name());
            check_path(gateway, &target, &head, &route).map_err(invalid_target)?;
            let request = RoutedRequest { head, body, target, upstream_target };
            Ok(Dispatch::Route(route, Box::new(request)))
        }
    }
}

/// Rejects a path that the upstream of `route` could resolve to a resource of another route.
fn check_path(
    gateway: &Gateway,
    target: &Target,
    head: &Parts,
    route: &Route,
) -> Result<(), TargetError> {
    target::check_request_path(head.uri.path())?;
    let Some(decoded) = target::with_decoded_slashes(head.uri.path())? else { return Ok(()) };
    let mut head = head.clone();
    head.uri = decoded.parse().map_err(|_| TargetError::EncodedSlash)?;
    match find(gateway, target, &head, head.method.as_str(), "") {
        Some(Destination::Route(other, _)) if other.name() == route.name() => Ok(()),
        _ => Err(TargetError::EncodedSlash),
    }
}

/// Normalizes the percent-encoding of a path for user routes. Paths of Quartet's services are
/// forwarded byte for byte, and match only if their prefix is not encoded.
fn normalize(gateway: &Gateway, target: &Target, uri: &mut Uri) -> Result<(), Problem> {
    let (host, path) = (target.host.as_deref(), uri.path());
    if !path.contains('%') {
        return Ok(());
    }
    let table = gateway.shared.table.load();
    if table.is_gateway_path(host, path) {
        return Ok(());
    }
    let mut normalized = target::normalize_path(path).map_err(invalid_target)?.into_owned();
    if table.is_gateway_path(host, &normalized) {
        return Err(route_not_found(gateway, path));
    }
    if let Some(query) = uri.query() {
        normalized.push('?');
        normalized.push_str(query);
    }
    *uri = normalized.parse().map_err(|_| route_not_found(gateway, path))?;
    Ok(())
}

/// Returns true for a valid GET or HEAD request that no route matches. Returns false while the
/// routes are still loading, because one of them may match.
pub(crate) fn is_unrouted_read<B>(gateway: &Gateway, request: &Request<B>) -> bool {
    if !is_read(request.method()) || gateway.shared.table.load().is_loading {
        return false;
    }
    let (mut head, ()) = Request::new(()).into_parts();
    (head.uri, head.version) = (request.uri().clone(), request.version());
    (head.headers, head.extensions) = (request.headers().clone(), request.extensions().clone());
    let method = request.method().as_str();
    target::validate(&head).is_ok_and(|target| find(gateway, &target, &head, method, "").is_none())
}

/// Matches a request against the route table. For a CORS preflight, `method` and
/// `preflight_headers` describe the announced request.
fn find(
    gateway: &Gateway,
    target: &Target,
    head: &Parts,
    method: &str,
    preflight_headers: &str,
) -> Option<Destination> {
    let root = PathAndQuery::from_static("/");
    let query = RouteQuery {
        host: target.host.as_deref(),
        target: head.uri.path_and_query().unwrap_or(&root),
        method,
        headers: &head.headers,
        preflight_headers,
        is_at_destination: &|redirect: &Redirect| {
            is_at_destination(redirect, gateway.shared.proxies.scheme(head), target)
        },
    };
    gateway.shared.table.load().find(&query)
}

fn is_read(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
}

/// Redirects a browser from `/broker` to `/broker/`, where the relative links of the service's
/// index page resolve below the prefix.
fn index_redirect(service: &str, prefix: &HeaderValue, head: &Parts) -> Option<Response<BoxBody>> {
    let is_bare = head.uri.path().strip_prefix('/') == Some(service) && is_read(&head.method);
    let accept = is_bare.then(|| head.headers.get(ACCEPT)?.to_str().ok())??;
    let prefix = prefix.to_str().ok()?;
    accept.contains("text/html").then(|| {
        let mut response = Response::new(full(""));
        *response.status_mut() = StatusCode::FOUND;
        response.headers_mut().insert(LOCATION, text(&format!("{prefix}/")));
        response
    })
}

/// Responds to a CORS preflight if the route of the announced request has a CORS policy.
fn preflight(gateway: &Gateway, target: &Target, head: &Parts) -> Option<Response<BoxBody>> {
    let Preflight { method, headers } = Preflight::parse(&head.method, &head.headers)?;
    let Destination::Route(route, _) = find(gateway, target, head, method, headers)? else {
        return None;
    };
    route.cors.as_ref().map(|policy| cors::preflight_response(policy, &head.headers))
}

/// Returns true if a request to one of Quartet's services may be a long poll. Requests that set
/// their wait time in the body are recognized by path.
fn is_long_poll(head: &Parts, target: &PathAndQuery) -> bool {
    let has_wait =
        |query: &str| query.contains("wait_seconds=") || query.contains("live=long-poll");
    // The services ignore a trailing slash on these paths.
    let path = target.path().trim_end_matches('/');
    let suffixes = ["/pull", "/receive", "/campaign", "/v3/lock/lock"];
    let is_wait_path =
        path.starts_with("/v1/locks/") || suffixes.into_iter().any(|end| path.ends_with(end));
    let is_sqs_receive = || {
        chassis::find_header(&head.headers, "x-amz-target")
            .is_some_and(|it| it == "AmazonSQS.ReceiveMessage")
    };
    head.method == Method::POST && (is_wait_path || is_sqs_receive())
        || target.query().is_some_and(has_wait)
}
