//! One request to a user's route: let in, changed, sent to whoever is to answer it, and its answer changed
//! on the way back.

use api::gateway::Mirror;
use http::header::ACCEPT_ENCODING;
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderValue, Response};
use resilience::balance::hash_of;
use resilience::system_random;

use crate::gateway::Gateway;
use crate::message::compression::compressed;
use crate::message::request_body::Content;
use crate::message::rewrite::redirect;
use crate::message::target::Target;
use crate::proxy::edge::{Answer, Way, send};
use crate::proxy::errors::problem;
use crate::proxy::prefix;
use crate::routing::table::Route;
use crate::spans::events;

/// Serves a request that `route` takes. `asked` is its target as the upstream sees it.
pub(crate) async fn visit(
    gateway: &Gateway,
    route: &Route,
    (head, body): (Box<Parts>, Content),
    (target, asked): (Target, PathAndQuery),
) -> Answer {
    let cors = route.cors.as_ref().map(|policy| policy.response_headers(&head.headers));
    let metrics = &gateway.shared.metrics;
    let measured = metrics.visit(route.name(), &route.calls);
    let answer = answer(gateway, route, (head, body), (target, asked)).await;
    measured.ended(answer.as_ref().ok().map(Response::status));
    if let Err(problem) = &answer {
        metrics.refused(route, problem.code());
    }
    let Some(cors) = cors else { return answer };
    match answer {
        Ok(mut response) => {
            cors.replace_in(response.headers_mut());
            Ok(response)
        }
        // A page may read why it failed, too.
        Err(problem) => Err(cors.iter().fold(problem, |problem, (name, value)| {
            problem.with_header(name.clone(), value.to_str().unwrap_or_default())
        })),
    }
}

async fn answer(
    gateway: &Gateway,
    route: &Route,
    (mut head, body): (Box<Parts>, Content),
    (target, asked): (Target, PathAndQuery),
) -> Answer {
    let spec = route.spec();
    if let Some(elsewhere) = &spec.redirect {
        let was = head.uri.path_and_query().unwrap_or(&asked);
        let asked = (gateway.shared.proxies.scheme(&head), &target, route.prefix());
        return Ok(redirect(elsewhere, asked, was));
    }
    let address = gateway.shared.proxies.client(&head);
    let admission = route.guard.admit(&head.headers, address).await;
    let admission =
        admission.inspect_err(|problem| events::not_admitted(route.name(), problem.code()))?;
    let accepted = spec.compress.then(|| head.headers.get(ACCEPT_ENCODING).cloned()).flatten();
    let field = spec.policy.hash_header.as_deref().and_then(|name| head.headers.get(name));
    let client = || match field {
        Some(value) => hash_of(value.as_bytes()),
        None => hash_of(&address),
    };
    let (policy, upstream) = route.plan(client, system_random());
    crate::browser::mark(route, upstream, &mut head);
    let host = spec.rewrite.as_ref().and_then(|rewrite| rewrite.host.as_deref());
    let way = Way {
        is_timed: spec.policy.timeout_ms.is_some(),
        prefix: route.stripped.as_ref().map(|stripped| prefix::forwarded(gateway, &head, stripped)),
        changes: Some(&route.requests),
        host: host.and_then(|host| HeaderValue::from_str(host).ok()),
        mirror: spec.policy.mirror.as_ref().and_then(copied),
        ..Way::to(upstream, asked, policy)
    };
    let mut response = match send(gateway, (head, body), target, way).await {
        Ok(response) => response,
        Err(error) => {
            if error.is_upstream_failure() {
                admission.upstream_failed();
            }
            return Err(problem(gateway, error));
        }
    };
    admission.answered(&mut response);
    route.responses.make(response.headers_mut());
    match accepted {
        Some(accepted) => Ok(compressed(accepted, response).await),
        None => Ok(response),
    }
}

/// Who gets a copy of this request, if it is one of those that are copied.
fn copied(mirror: &Mirror) -> Option<String> {
    (system_random() % 100 < mirror.percent.into()).then(|| mirror.service.to_string())
}
