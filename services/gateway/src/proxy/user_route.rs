//! Applies a user route to a request: redirect, limits, rewrites, mirroring, CORS and compression.

use api::gateway::Mirror;
use http::header::ACCEPT_ENCODING;
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderValue, Response};
use resilience::balance::hash_of;
use resilience::system_random;

use super::errors::{ProxyResult, call_problem};
use super::forward::{Forwarding, send};
use super::prefix;
use crate::gateway::Gateway;
use crate::message::compression::compressed;
use crate::message::request_body::RequestBody;
use crate::message::rewrite::redirect;
use crate::message::target::Target;
use crate::routing::table::Route;
use crate::spans::events;

/// Serves a request that matched `route`. `upstream_target` is the path and query to send upstream.
pub(super) async fn serve(
    gateway: &Gateway,
    route: &Route,
    head: Box<Parts>,
    body: RequestBody,
    target: Target,
    upstream_target: PathAndQuery,
) -> ProxyResult {
    let cors = route.cors.as_ref().map(|policy| policy.response_headers(&head.headers));
    let metrics = &gateway.shared.metrics;
    let timer = metrics.time_route(route.name(), &route.calls);
    let result = apply_route(gateway, route, head, body, target, upstream_target).await;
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

async fn apply_route(
    gateway: &Gateway,
    route: &Route,
    mut head: Box<Parts>,
    body: RequestBody,
    target: Target,
    upstream_target: PathAndQuery,
) -> ProxyResult {
    let spec = route.spec();
    if let Some(action) = &spec.redirect {
        let original = head.uri.path_and_query().unwrap_or(&upstream_target);
        let scheme = gateway.shared.proxies.scheme(&head);
        return Ok(redirect(action, scheme, &target, route.prefix(), original));
    }
    let address = gateway.shared.proxies.client(&head);
    let admission = route.limits.admit(&head.headers, address).await;
    let admission =
        admission.inspect_err(|problem| events::not_admitted(route.name(), problem.code()))?;
    let accept_encoding =
        spec.compress.then(|| head.headers.get(ACCEPT_ENCODING).cloned()).flatten();
    let hash_key = spec.policy.hash_header.as_deref().and_then(|name| head.headers.get(name));
    let client = || match hash_key {
        Some(value) => hash_of(value.as_bytes()),
        None => hash_of(&address),
    };
    let (policy, upstream) = route.plan(client, system_random());
    crate::browser::mark(route, upstream, &mut head);
    let host = spec.rewrite.as_ref().and_then(|rewrite| rewrite.host.as_deref());
    let forwarding = Forwarding {
        has_route_timeout: spec.policy.timeout_ms.is_some(),
        prefix: route.stripped.as_ref().map(|stripped| prefix::forwarded(gateway, &head, stripped)),
        changes: Some(&route.request_headers),
        host: host.and_then(|host| HeaderValue::from_str(host).ok()),
        mirror: spec.policy.mirror.as_ref().and_then(sample_mirror),
        ..Forwarding::to(upstream, upstream_target, policy)
    };
    let mut response = match send(gateway, head, body, target, forwarding).await {
        Ok(response) => response,
        Err(error) => {
            if error.is_upstream_failure() {
                admission.upstream_failed();
            }
            return Err(call_problem(gateway, error));
        }
    };
    admission.on_response(&mut response);
    route.response_headers.apply(response.headers_mut());
    match accept_encoding {
        Some(accept_encoding) => Ok(compressed(accept_encoding, response).await),
        None => Ok(response),
    }
}

/// Returns the mirror service if this request is sampled for mirroring.
fn sample_mirror(mirror: &Mirror) -> Option<String> {
    (system_random() % 100 < mirror.percent.into()).then(|| mirror.service.to_string())
}
