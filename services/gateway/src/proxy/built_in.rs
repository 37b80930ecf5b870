//! The built-in routes to Quartet's services: `/coordinator`, `/broker` and `/replica`.
//!
//! Their paths may contain any encoded byte, and are forwarded unchanged.

use chassis::fast_path::ResponseFuture;
use chassis::limit_overrides::is_grpc;
use chassis::problem::Problem;
use chassis::proxy::{Body, respond};
use http::header::{ACCEPT, LOCATION};
use http::request::Parts;

use http::{HeaderValue, Method, Request, Response, StatusCode};
use telemetry::trace;

use super::errors::{ProxyResult, call_problem, invalid_target, reject_loop, route_not_found};
use super::forward::{Forwarding, prepare};
use super::{grpc_call, prefix, underscores};
use crate::gateway::{Gateway, PreparedCall};
use crate::message::body::{BoxBody, full};
use crate::message::headers::text;
use crate::message::request_body::RequestBody;
use crate::message::target;
use crate::routing::table::{SERVICE_POLICY, find_service};
use crate::spans;

/// Proxies a request for a reserved path, or responds with `route-not-found`.
pub(crate) fn handle(gateway: &Gateway, request: Request<Body>) -> ResponseFuture {
    let (head, body) = request.into_parts();
    let body = RequestBody::of_request(&head, body);
    let is_grpc_call = is_grpc(&head.headers);
    if is_grpc_call {
        spans::grpc::record_request(&head);
    }
    let finish = move |result: ProxyResult| {
        if is_grpc_call { respond(Ok(grpc_call::response(result))) } else { respond(result) }
    };
    match route_request(gateway, Box::new(head), body) {
        Ok(Dispatch::Service { call, prefix }) => {
            let gateway = gateway.clone();
            Box::pin(async move {
                let mut result = gateway.execute(call).await;
                if let Ok(response) = &mut result {
                    prefix::rewrite_location(response, &prefix);
                    if trace::is_recorded() {
                        trace::follow_upstream(response.headers());
                    }
                }
                finish(result.map_err(|error| call_problem(&gateway, error)))
            })
        }
        Ok(Dispatch::Reply(response)) => Box::pin(async move { finish(Ok(*response)) }),
        Err(problem) => Box::pin(async move { finish(Err(problem)) }),
    }
}

/// The next step for a valid request.
enum Dispatch {
    /// A local reply.
    Reply(Box<Response<BoxBody>>),
    /// A call to the service, which was reached under `prefix`.
    Service { call: PreparedCall, prefix: HeaderValue },
}

fn route_request(
    gateway: &Gateway,
    mut head: Box<Parts>,
    body: RequestBody,
) -> Result<Dispatch, Problem> {
    let target = target::validate(&head).map_err(invalid_target)?;
    let found = head.uri.path_and_query().and_then(find_service);
    let (service, upstream_target) =
        found.ok_or_else(|| route_not_found(gateway, head.uri.path()))?;
    reject_loop(gateway, &head)?;
    underscores::check(&head.headers, &|_| false).map_err(invalid_target)?;
    let prefix = prefix::forwarded(gateway, &head, &prefix::of_service(service));
    if let Some(redirect) = index_redirect(service, &prefix, &head) {
        return Ok(Dispatch::Reply(Box::new(redirect)));
    }
    let operations =
        gateway.upstreams().operations(service).expect("a built-in route has a service");
    spans::name_request(service, operations, upstream_target.path(), &head);
    let is_long_poll = operations.is_long_poll(&head, &upstream_target);
    let forwarding = Forwarding {
        is_long_poll,
        prefix: Some(prefix.clone()),
        ..Forwarding::to(service, upstream_target, SERVICE_POLICY)
    };
    if trace::is_recorded() {
        trace::delegate_idleness(&mut head.headers);
    }
    let call = prepare(gateway, head, body, target, forwarding);
    if is_long_poll {
        // A consumer that stops closes its poll, so no response reports the poll as idle.
        trace::mark_idle();
    }
    Ok(Dispatch::Service { call, prefix })
}

pub(super) fn is_read(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
}

/// Redirects a browser from `/broker` to `/broker/`, where the relative links of the service's
/// index page resolve below the prefix.
fn index_redirect(service: &str, prefix: &HeaderValue, head: &Parts) -> Option<Response<BoxBody>> {
    let is_bare = head.uri.path().strip_prefix('/') == Some(service) && is_read(&head.method);
    if !is_bare {
        return None;
    }
    let accept = head.headers.get(ACCEPT)?.to_str().ok()?;
    if !accept.contains("text/html") {
        return None;
    }
    let prefix = prefix.to_str().ok()?;
    let mut response = Response::new(full(""));
    *response.status_mut() = StatusCode::FOUND;
    response.headers_mut().insert(LOCATION, text(&format!("{prefix}/")));
    Some(response)
}
