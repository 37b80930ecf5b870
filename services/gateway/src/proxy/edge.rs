//! One request through the gateway: judged, routed, cleaned, sent on.
//!
//! Whatever is not a path of the gateway itself comes here. Bodies
//! are streamed in both directions; nothing in here waits for the end of one.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Poll};

use api::gateway::Redirect;
use bytes::Bytes;
use chassis::bounds::is_grpc;
use chassis::cors::Preflight;
use chassis::deadline::Deadline;
use chassis::problem::Problem;
use http::header::{ACCEPT, CONTENT_LENGTH, HOST, LOCATION, TRANSFER_ENCODING};
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, Version};
use hyper::upgrade::OnUpgrade;
use resilience::retry::Repeat;
use tower::Service;

use crate::access_log::note_route;
use crate::call::{CallError, Upgrade};
use crate::gateway::{Gateway, Outbound};
use crate::message::body::{BoxBody, BoxError, full};
use crate::message::cors;
use crate::message::grpc;
use crate::message::headers::{Client, text, to_upstream, upgrade_of};
use crate::message::request_body::Content;
use crate::message::rewrite::{Changes, is_there};
use crate::message::target::{self, Target, TargetError};
use crate::message::trusted_proxies::peer;
use crate::proxy::errors::{nothing_at, problem, refuse, refuse_loop};
use crate::proxy::prefix::{self, X_FORWARDED_PREFIX};
use crate::proxy::underscores;
use crate::proxy::user_route::visit;
use crate::routing::table::{Asked, Destination, Policy, Route, SERVICE_POLICY};
use crate::spans;

/// The service behind every path that is not the gateway's own.
#[derive(Clone)]
pub(crate) struct Edge {
    gateway: Gateway,
}

/// An upstream's response, or why there is none.
pub(crate) type Answer = Result<Response<BoxBody>, Problem>;

impl Edge {
    pub(crate) fn new(gateway: Gateway) -> Self {
        Self { gateway }
    }

    /// Answers one request, in the form that the caller makes of an answer.
    pub(crate) fn answer<B, T: 'static>(
        &self,
        request: Request<B>,
        form: fn(Answer) -> T,
    ) -> Answering<T>
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        let gateway = self.gateway.clone();
        let (parts, body) = request.into_parts();
        let body = match body.is_end_stream() || chassis::is_body_received(&parts.extensions) {
            true => Content::new(body),
            false => Content::uploading(body),
        };
        let parts = Box::new(parts);
        let speaks_grpc = is_grpc(&parts.headers);
        let answering = async move {
            if speaks_grpc {
                spans::grpc::record_request(&parts);
            }
            let answer = pass(&gateway, parts, body).await;
            if speaks_grpc {
                spans::grpc::record_response(&answer);
            }
            form(match answer {
                Err(problem) if speaks_grpc => Ok(grpc::refusal(&problem)),
                answer => answer,
            })
        };
        Box::pin(answering)
    }
}

type Answering<T> = Pin<Box<dyn Future<Output = T> + Send>>;

impl<B> Service<Request<B>> for Edge
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Answer;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Answer, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        self.answer(request, Ok)
    }
}

/// Passes one request on.
async fn pass(gateway: &Gateway, mut head: Box<Parts>, body: Content) -> Answer {
    let target = target::judge(&head).map_err(refuse)?;
    normalize(gateway, &target, &mut head.uri)?;
    if let Some(answer) = preflight(gateway, &target, &head) {
        return Ok(answer);
    }
    let destination = find(gateway, &target, &head, (head.method.as_str(), ""));
    let destination = destination.ok_or_else(|| nothing_at(gateway, head.uri.path()))?;
    refuse_loop(gateway, &head)?;
    underscores::check(gateway, &head, &target, &destination).map_err(refuse)?;
    match destination {
        Destination::Service(service, asked) => {
            let prefix = prefix::forwarded(gateway, &head, &prefix::of_service(service));
            if let Some(redirect) = index_redirect(service, &prefix, &head) {
                return Ok(redirect);
            }
            spans::name_request(service, asked.path(), &head);
            let waits = is_long_poll(&head, &asked);
            let way = Way {
                waits,
                prefix: Some(prefix.clone()),
                ..Way::to(service, asked, SERVICE_POLICY)
            };
            let response = send(gateway, (head, body), target, way).await;
            let mut response = response.map_err(|error| problem(gateway, error))?;
            prefix::locate(&mut response, &prefix);
            Ok(response)
        }
        Destination::Route(route, asked) => {
            note_route(&head, &route);
            telemetry::found_route(&head.method, || format!("{}/{{*path}}", route.prefix()));
            telemetry::trace::annotate_request("quartet.route", route.name());
            check_path(gateway, &target, &head, &route).map_err(refuse)?;
            visit(gateway, &route, (head, body), (target, asked)).await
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
    target::forwardable(head.uri.path())?;
    let Some(decoded) = target::with_decoded_slashes(head.uri.path())? else { return Ok(()) };
    let mut head = head.clone();
    head.uri = decoded.parse().map_err(|_| TargetError::EncodedSlash)?;
    match find(gateway, target, &head, (head.method.as_str(), "")) {
        Some(Destination::Route(other, _)) if other.name() == route.name() => Ok(()),
        _ => Err(TargetError::EncodedSlash),
    }
}

/// Writes a path for routes as all that mean it are written. Our services get theirs byte for byte, and only
/// under their plain names.
fn normalize(gateway: &Gateway, target: &Target, uri: &mut Uri) -> Result<(), Problem> {
    let (host, path) = (target.host.as_deref(), uri.path());
    if !path.contains('%') {
        return Ok(());
    }
    let table = gateway.shared.table.load();
    if table.keeps(host, path) {
        return Ok(());
    }
    let mut normal = target::normal(path).map_err(refuse)?.into_owned();
    if table.keeps(host, &normal) {
        return Err(nothing_at(gateway, path));
    }
    if let Some(query) = uri.query() {
        normal.push('?');
        normal.push_str(query);
    }
    *uri = normal.parse().map_err(|_| nothing_at(gateway, path))?;
    Ok(())
}

/// How a request goes on.
pub(crate) struct Way<'a> {
    pub upstream: &'a str,
    /// Path and query for the upstream.
    pub asked: PathAndQuery,
    pub policy: Policy,
    /// Somebody has set the policy's timeout for just these requests.
    pub is_timed: bool,
    pub waits: bool,
    /// The value of `X-Forwarded-Prefix`, if the gateway removed a prefix from the path.
    pub prefix: Option<HeaderValue>,
    /// What a route changes of the header.
    pub changes: Option<&'a Changes>,
    pub host: Option<HeaderValue>,
    pub mirror: Option<String>,
}

impl<'a> Way<'a> {
    pub(crate) fn to(upstream: &'a str, asked: PathAndQuery, policy: Policy) -> Self {
        let (is_timed, waits) = (false, false);
        Self {
            upstream,
            asked,
            policy,
            is_timed,
            waits,
            prefix: None,
            changes: None,
            host: None,
            mirror: None,
        }
    }
}

/// Cleans a request of what belongs to its connection and sends it.
pub(crate) fn send<'a>(
    gateway: &'a Gateway,
    (mut head, body): (Box<Parts>, Content),
    target: Target,
    way: Way<'_>,
) -> impl Future<Output = Result<Response<BoxBody>, CallError>> + use<'a> {
    let deadline = head.extensions.get::<Deadline>().map(|deadline| deadline.0);
    let upgrade = take_upgrade(&mut head);
    let client = Client {
        address: peer(&head),
        host: target.authority.clone(),
        is_secure: chassis::is_secure(&head.extensions),
        is_proxy: gateway.shared.proxies.sent(&head),
    };
    let repeat = Repeat::of(&head.method, &head.headers);
    let is_open = head.version == Version::HTTP_2 && !way.is_timed && is_grpc(&head.headers);
    to_upstream(&mut head.headers, &client, &gateway.shared.us, head.version);
    if chassis::field(&head.headers, api::headers::TRACESTATE).is_some() {
        // Drops a `tracestate` that is invalid or belongs to an invalid `traceparent`.
        telemetry::trace::inject(&mut head.headers);
    }
    // Whoever routed by this host and whoever is served by it must mean the same (T2), unless the route
    // says otherwise.
    match way.host.or(target.authority) {
        Some(host) => drop(head.headers.insert(HOST, host)),
        None => drop(head.headers.remove(HOST)),
    }
    if let Some(prefix) = way.prefix {
        head.headers.insert(X_FORWARDED_PREFIX, prefix);
    }
    if let Some(changes) = way.changes {
        changes.make(&mut head.headers);
    }
    head.uri = Uri::from(way.asked);
    head.version = Version::HTTP_11;
    let outbound = Outbound {
        upstream: way.upstream.to_owned(),
        head,
        body,
        policy: way.policy,
        is_timed: way.is_timed,
        deadline,
        repeat,
        upgrade,
        waits: way.waits,
        is_open,
        mirror: way.mirror,
    };
    gateway.send(outbound)
}

/// Returns true for a valid GET or HEAD request that no route matches. Returns false while the
/// routes are still loading, because one of them may match.
pub(crate) fn is_unrouted_read<B>(gateway: &Gateway, request: &Request<B>) -> bool {
    if !is_read(request.method()) || gateway.shared.table.load().is_partial {
        return false;
    }
    let (mut head, ()) = Request::new(()).into_parts();
    (head.uri, head.version) = (request.uri().clone(), request.version());
    (head.headers, head.extensions) = (request.headers().clone(), request.extensions().clone());
    let method = request.method().as_str();
    target::judge(&head).is_ok_and(|target| find(gateway, &target, &head, (method, "")).is_none())
}

/// `method`, `announced`: what is asked for, and which fields it will have besides those that are there.
fn find(
    gateway: &Gateway,
    target: &Target,
    head: &Parts,
    (method, announced): (&str, &str),
) -> Option<Destination> {
    let root = PathAndQuery::from_static("/");
    let asked = Asked {
        host: target.host.as_deref(),
        target: head.uri.path_and_query().unwrap_or(&root),
        method,
        headers: &head.headers,
        announced,
        is_there: &|redirect: &Redirect| {
            is_there(redirect, gateway.shared.proxies.scheme(head), target)
        },
    };
    gateway.shared.table.load().find(&asked)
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

/// Answers a browser that asks whether a page may send a request, if that request's route says who may.
fn preflight(gateway: &Gateway, target: &Target, head: &Parts) -> Option<Response<BoxBody>> {
    let Preflight { method, headers } = Preflight::parse(&head.method, &head.headers)?;
    let Destination::Route(route, _) = find(gateway, target, head, (method, headers))? else {
        return None;
    };
    route.cors.as_ref().map(|policy| cors::preflight_response(policy, &head.headers))
}

/// HTTP/1.1 only: HTTP/2 changes protocols in another way, which is not offered (U4).
fn take_upgrade(head: &mut Parts) -> Option<Upgrade> {
    let protocol = upgrade_of(&head.headers).filter(|_| head.version == Version::HTTP_11)?;
    // A body would arrive as part of the tunnel.
    let has_length = head.headers.get(CONTENT_LENGTH).is_some_and(|length| length != "0");
    if has_length || head.headers.contains_key(TRANSFER_ENCODING) {
        return None;
    }
    let client = head.extensions.remove::<OnUpgrade>()?;
    Some(Upgrade { protocol, client: Mutex::new(Some(client)) })
}

/// The paths of our services that wait when they are asked to; those that say so in their body do
/// so at these.
fn is_long_poll(head: &Parts, target: &PathAndQuery) -> bool {
    let asks = |query: &str| query.contains("wait_seconds=") || query.contains("live=long-poll");
    // The services ignore a trailing slash on these paths.
    let path = target.path().trim_end_matches('/');
    let ends = ["/pull", "/receive", "/campaign", "/v3/lock/lock"];
    let may_ask = path.starts_with("/v1/locks/") || ends.into_iter().any(|end| path.ends_with(end));
    let is_sqs_receive = || {
        chassis::field(&head.headers, "x-amz-target")
            .is_some_and(|it| it == "AmazonSQS.ReceiveMessage")
    };
    head.method == Method::POST && (may_ask || is_sqs_receive()) || target.query().is_some_and(asks)
}
