//! Applies a user route to a request: redirect, limits, rewrites, mirroring, CORS and compression.
//!
//! The route has resolved its policies in advance. The future of each optional stage is boxed, so a
//! route without that stage neither runs it nor reserves memory for it.

use std::sync::Arc;

use api::gateway::Mirror;
use chassis::problem::Problem;
use http::Response;
use http::header::ACCEPT_ENCODING;
use http::request::Parts;
use http::uri::PathAndQuery;
use resilience::system_random;

use super::errors::{ProxyResult, call_problem};
use super::forward::{Forwarding, prepare};
use super::prefix;
use crate::call::CallError;
use crate::gateway::{Gateway, PreparedCall};
use crate::limits::route_limits::{Admission, RouteLimits};
use crate::message::body::BoxBody;
use crate::message::compression::compressed;
use crate::message::request_body::RequestBody;
use crate::message::rewrite::redirect;
use crate::message::target::Target;
use crate::routing::table::Route;
use crate::spans::events;

/// A validated request that matched a user route.
pub(super) struct RoutedRequest {
    pub head: Box<Parts>,
    pub body: RequestBody,
    pub target: Target,
    /// The path and query to send upstream.
    pub upstream_target: PathAndQuery,
}

/// Serves a request that matched `route`.
pub(super) async fn serve(
    gateway: &Gateway,
    route: Arc<Route>,
    request: Box<RoutedRequest>,
) -> ProxyResult {
    let headers = &request.head.headers;
    let cors = route.cors.as_ref().map(|policy| Box::new(policy.response_headers(headers)));
    let metrics = &gateway.shared.metrics;
    let timer = metrics.time_route(route.name(), &route.calls);
    let result = 'result: {
        if let Some(response) = redirect_response(gateway, &route, &request) {
            break 'result Ok(response);
        }
        let admission = match &route.limits {
            None => None,
            Some(limits) => match Box::pin(admit(gateway, &route, limits, &request.head)).await {
                Ok(admission) => Some(admission),
                Err(problem) => break 'result Err(problem),
            },
        };
        let accept_encoding = route.spec().compress.then(|| headers.get(ACCEPT_ENCODING).cloned());
        let result = gateway.execute(prepare_call(gateway, &route, *request)).await;
        match (finish(gateway, &route, admission, result), accept_encoding.flatten()) {
            (Ok(response), Some(accepted)) => Ok(Box::pin(compressed(accepted, response)).await),
            (result, _) => result,
        }
    };
    timer.ended(result.as_ref().ok().map(Response::status));
    if let Err(problem) = &result {
        metrics.local_reply(route.name(), &route.calls, problem.code());
    }
    let Some(cors) = cors else { return result };
    match result {
        Ok(mut response) => {
            cors.replace_in(response.headers_mut());
            Ok(response)
        }
        // Local replies need the CORS headers too, or the browser hides the error from the page.
        Err(problem) => Err(cors.iter().fold(problem, |problem, (name, value)| {
            problem.with_header(name.clone(), value.to_str().unwrap_or_default())
        })),
    }
}

fn redirect_response(
    gateway: &Gateway,
    route: &Route,
    RoutedRequest { head, target, upstream_target, .. }: &RoutedRequest,
) -> Option<Response<BoxBody>> {
    let action = route.spec().redirect.as_ref()?;
    let original = head.uri.path_and_query().unwrap_or(upstream_target);
    Some(redirect(action, gateway.shared.proxies.scheme(head), target, route.prefix(), original))
}

async fn admit(
    gateway: &Gateway,
    route: &Route,
    limits: &RouteLimits,
    head: &Parts,
) -> Result<Box<Admission>, Problem> {
    let admission = limits.admit(&head.headers, gateway.shared.proxies.client(head)).await;
    admission
        .map(Box::new)
        .inspect_err(|problem| events::not_admitted(route.name(), problem.code()))
}

fn prepare_call(gateway: &Gateway, route: &Route, request: RoutedRequest) -> PreparedCall {
    let RoutedRequest { mut head, body, target, upstream_target } = request;
    let settings = &route.spec().policy;
    let (policy, upstream) = route.plan(&head.headers, || gateway.shared.proxies.client(&head));
    crate::browser::mark(route, upstream, &mut head);
    let forwarding = Forwarding {
        has_route_timeout: settings.timeout_ms.is_some(),
        prefix: route.stripped.as_ref().map(|stripped| prefix::forwarded(gateway, &head, stripped)),
        changes: Some(&route.request_headers),
        host: route.upstream_host.clone(),
        mirror: settings.mirror.as_ref().and_then(sample_mirror),
        ..Forwarding::to(upstream, upstream_target, policy)
    };
    prepare(gateway, head, body, target, forwarding)
}

/// Reports the outcome of the call to the route's limits, and applies its response headers.
fn finish(
    gateway: &Gateway,
    route: &Route,
    admission: Option<Box<Admission>>,
    result: Result<Response<BoxBody>, CallError>,
) -> ProxyResult {
    match result {
        Ok(mut response) => {
            if let Some(admission) = admission {
                admission.on_response(&mut response);
            }
            route.response_headers.apply(response.headers_mut());
            Ok(response)
        }
        Err(error) => {
            if let Some(admission) = admission.filter(|_| error.is_upstream_failure()) {
                admission.upstream_failed();
            }
            Err(call_problem(gateway, error))
        }
    }
}

/// Returns the mirror service if this request is sampled for mirroring.
fn sample_mirror(mirror: &Mirror) -> Option<String> {
    (system_random() % 100 < mirror.percent.into()).then(|| mirror.service.to_string())
}
