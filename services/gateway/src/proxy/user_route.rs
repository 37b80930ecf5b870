//! Applies a user route to a request: authentication, redirect, limits, rewrites, mirroring, CORS and
//! compression.
//!
//! The route has resolved its policies in advance. The future of each optional stage is boxed, so a
//! route without that stage neither runs it nor reserves memory for it.

use std::sync::Arc;
use std::time::Duration;

use api::gateway::Mirror;
use chassis::problem::Problem;
use chassis::proxy::{Body, LimitedUpload, ReadTimeout, limit_body, respond};
use http::header::{ACCEPT_ENCODING, CONTENT_LENGTH};
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderValue, Method, Response, Version};
use http_body::Body as _;
use resilience::system_random;

use super::authentication::{Authenticated, Authentication, report_denial};
use super::errors::{ProxyResult, call_problem};
use super::forward::{Forwarding, prepare};
use super::grpc_call::{self, RouteCall};
use super::request_id::X_REQUEST_ID;
use super::{prefix, static_files};
use crate::access_log::ServedBy;
use crate::call::CallError;
use crate::gateway::{Gateway, PreparedCall};
use crate::limits::route_limits::{Admission, RatePermit, RouteLimits};
use crate::message::body::{BoxBody, full};
use crate::message::compression::compressed;
use crate::message::request_body::RequestBody;
use crate::message::rewrite::redirect;
use crate::message::target::Target;
use crate::route_auth::{Denial, Identity, RenewedCookies, RouteAuth};
use crate::routing::sticky::Session;
use crate::routing::table::Route;
use crate::spans::events;

/// A response up to this size fits in the socket's buffer, so a slow client cannot stall it.
const BUFFERED_BYTES: u64 = 16 * 1024;
/// The idle timeout of a gRPC request stream, which may be idle for its whole life.
const NO_TIMEOUT: Duration = Duration::from_secs(365 * 86_400);

/// A validated request that matched a user route.
pub(super) struct RoutedRequest {
    pub head: Box<Parts>,
    pub body: Body,
    pub target: Target,
    /// The path and query to send upstream.
    pub upstream_target: PathAndQuery,
    /// The index of the route's path that has matched.
    pub path_index: usize,
    pub is_grpc: bool,
}

impl RoutedRequest {
    /// Returns true for a gRPC call that can have a stream in each direction.
    fn is_stream(&self) -> bool {
        self.is_grpc && self.head.version == Version::HTTP_2
    }
}

/// Serves a request that matched `route`.
pub(super) async fn serve(
    gateway: Gateway,
    route: Arc<Route>,
    mut request: Box<RoutedRequest>,
) -> Response<Body> {
    let gateway = &gateway;
    let cors =
        route.cors.as_ref().map(|cors| Box::new(cors.response_headers(&request.head.headers)));
    let grpc_call = GrpcCall::start(gateway, &route, &request);
    let timer = gateway.shared.metrics.time_route(route.name(), &route.calls);
    let mut upload = None;
    let mut rate_meter = None;
    let mut renewed_cookies = RenewedCookies::default();
    // Every outcome needs the metrics and the headers below. This is a block and not an `async fn`, whose
    // future would store its arguments a second time.
    let result = 'result: {
        let mut authenticated = None;
        if let Some(auth) = &route.auth {
            let check = authenticate(gateway, &route, auth, &mut request, &mut renewed_cookies);
            match Box::pin(check).await {
                Ok(passed) => rate_meter = authenticated.insert(passed).rate_meter.take(),
                Err(Denial::Problem(problem)) => break 'result Err(problem),
                Err(Denial::Response(response)) => break 'result Ok(*response),
            }
        }
        if let Some(response) = redirect_response(gateway, &route, &request) {
            break 'result Ok(response);
        }
        upload = match limit_upload(gateway, &route, &mut request) {
            Ok(upload) => upload,
            Err(problem) => break 'result Err(problem),
        };
        let mut admission = None;
        if let Some(limits) = &route.limits {
            let permit = authenticated.as_mut().and_then(|passed| passed.rate_permit.take());
            match Box::pin(admit(gateway, &route, limits, &request.head, permit)).await {
                Ok(admitted) => admission = Some(admitted),
                Err(problem) => break 'result Err(problem),
            }
        }
        let head = &*request.head;
        if route.fixed_response.is_some() || route.spec().files.is_some() {
            let target = &request.upstream_target;
            let local = Box::pin(serve_locally(gateway, &route, head, target, &mut admission));
            if let Some(result) = local.await {
                break 'result result;
            }
        }
        let accept_encoding = accept_encoding(&route, head);
        let session = route.session(&head.headers, || gateway.shared.proxies.client(head));
        let cookie = session.map(|session| SessionCookie::new(gateway, head, session));
        let identity = authenticated.map(|passed| passed.identity);
        let call = prepare_call(gateway, &route, *request, identity, session);
        let result = gateway.execute(call).await;
        match (finish(gateway, &route, admission, cookie, result), accept_encoding) {
            (Ok(response), Some(accepted)) => Ok(Box::pin(compressed(accepted, response)).await),
            (result, _) => result,
        }
    };
    timer.ended(result.as_ref().ok().map(Response::status));
    let mut response = into_response(gateway, &route, result, grpc_call);
    if let Some(meter) = rate_meter {
        meter.finish(&mut response);
    }
    renewed_cookies.append_to(response.headers_mut());
    // Local replies need the CORS headers too, or the browser hides the error from the page.
    if let Some(cors) = cors {
        cors.replace_in(response.headers_mut());
    }
    if upload.is_some_and(|upload| upload.is_disconnected()) {
        response.extensions_mut().insert(telemetry::Undelivered);
    }
    response
}

/// A request that needs a gRPC response.
struct GrpcCall {
    /// Present for a call over HTTP/2, whose end it records.
    stream: Option<Box<RouteCall>>,
}

impl GrpcCall {
    fn start(gateway: &Gateway, route: &Arc<Route>, request: &RoutedRequest) -> Option<Self> {
        let stream = request.is_stream().then(|| RouteCall::start(gateway, route, &request.head));
        request.is_grpc.then_some(Self { stream })
    }
}

/// Converts a result to a response in the client's protocol, and counts a local reply.
fn into_response(
    gateway: &Gateway,
    route: &Route,
    result: ProxyResult,
    grpc: Option<GrpcCall>,
) -> Response<Body> {
    if let Err(problem) = &result {
        gateway.shared.metrics.local_reply(route.name(), &route.calls, problem.code());
    }
    let Some(GrpcCall { stream }) = grpc else { return respond(result) };
    let response = grpc_call::response(result);
    respond(Ok(match stream {
        Some(call) => call.follow(response),
        None => response,
    }))
}

/// Returns the route's fixed response or a file. Returns `None` if the request is for its upstream.
async fn serve_locally(
    gateway: &Gateway,
    route: &Route,
    head: &Parts,
    target: &PathAndQuery,
    admission: &mut Option<Box<Admission>>,
) -> Option<ProxyResult> {
    let mut response = match &route.fixed_response {
        Some(fixed) => fixed.response(),
        None => match static_files::serve(gateway, route, head, target.path()).await {
            Ok(response) => response,
            Err(_) if route.spec().has_upstream() => return None,
            Err(problem) => return Some(Err(problem)),
        },
    };
    if let Some(admission) = admission.take() {
        admission.on_response(&mut response);
    }
    route.response_headers.apply(response.headers_mut());
    allow_slow_reader(route, &mut response);
    if let Some(accepted) = accept_encoding(route, head) {
        response = compressed(accepted, response).await;
    }
    if head.method == Method::HEAD {
        // hyper would send the body over HTTP/2.
        if let Some(len @ 1..) = response.body().size_hint().exact() {
            response.headers_mut().insert(CONTENT_LENGTH, len.into());
        }
        *response.body_mut() = full("");
    }
    Some(Ok(response))
}

/// Returns the codings that the client accepts, if the route compresses responses.
fn accept_encoding(route: &Route, head: &Parts) -> Option<HeaderValue> {
    if route.spec().compress { head.headers.get(ACCEPT_ENCODING).cloned() } else { None }
}

/// Authenticates a request, and applies the rate limit of its token or JWT subject.
async fn authenticate(
    gateway: &Gateway,
    route: &Route,
    auth: &RouteAuth,
    request: &mut RoutedRequest,
    cookies: &mut RenewedCookies,
) -> Result<Box<Authenticated>, Denial> {
    let check = Authentication::new(gateway, route, &mut request.head, &request.target);
    let mut passed = check.run(auth, cookies).await?;
    if let Some(limiter) = passed.identity.rate_limiter.take() {
        let admitted = limiter.admit(&request.head.extensions, &mut request.body);
        let meter = admitted.inspect_err(|_| report_denial(route, passed.rate_permit.as_ref()))?;
        passed.rate_meter = Some(meter);
    }
    Ok(passed)
}

/// Applies the route's size limit and idle timeout to the request body.
fn limit_upload(
    gateway: &Gateway,
    route: &Route,
    request: &mut RoutedRequest,
) -> Result<Option<LimitedUpload>, Problem> {
    let shared = &*gateway.shared;
    let spec = route.spec();
    let (max_bytes, idle_timeout) = match spec.max_body_bytes {
        _ if request.body.is_end_stream() => return Ok(None),
        None if request.is_stream() => return Ok(None),
        Some(max_bytes) if request.is_stream() => (max_bytes, NO_TIMEOUT),
        max_bytes => {
            let allowed = Duration::from_millis(spec.policy.timeout_ms.unwrap_or(0));
            let idle_timeout = spec.idle_timeout_seconds.map(Duration::from_secs);
            (
                max_bytes.unwrap_or(shared.max_body_bytes),
                idle_timeout.unwrap_or(shared.body_timeout.max(allowed)),
            )
        }
    };
    limit_body(&request.head, &mut request.body, max_bytes, idle_timeout)
}

fn redirect_response(
    gateway: &Gateway,
    route: &Route,
    RoutedRequest { head, target, upstream_target, path_index, .. }: &RoutedRequest,
) -> Option<Response<BoxBody>> {
    let action = route.spec().redirect.as_ref()?;
    let original = head.uri.path_and_query().unwrap_or(upstream_target);
    let matched = route.path(*path_index).matched();
    Some(redirect(action, gateway.shared.proxies.scheme(head), target, matched, original))
}

/// Applies the route's limits. A request with a `rate_permit` has already passed the rate limit.
async fn admit(
    gateway: &Gateway,
    route: &Route,
    limits: &RouteLimits,
    head: &Parts,
    rate_permit: Option<RatePermit>,
) -> Result<Box<Admission>, Problem> {
    let admission = match rate_permit {
        Some(permit) => limits.admit_with_permit(&head.headers, Some(permit)).await,
        None => limits.admit(&head.headers, gateway.shared.proxies.client(head)).await,
    };
    if let Err(problem) = &admission {
        events::not_admitted(route.name(), problem.code());
    }
    admission.map(Box::new)
}

fn prepare_call(
    gateway: &Gateway,
    route: &Route,
    request: RoutedRequest,
    identity: Option<Identity>,
    session: Option<Session>,
) -> PreparedCall {
    let RoutedRequest { mut head, body, target, upstream_target, path_index, .. } = request;
    let body = RequestBody::of_request(&head, body);
    let settings = &route.spec().policy;
    let client = gateway.shared.proxies.client(&head);
    let (policy, upstream) = route.plan(&head.headers, session, || client);
    let stripped = route.path(path_index).stripped.as_ref();
    let request_id =
        if route.spec().add_request_id { head.headers.get(X_REQUEST_ID).cloned() } else { None };
    crate::browser::mark(route, upstream, &mut head);
    let forwarding = Forwarding {
        has_route_timeout: settings.timeout_ms.is_some(),
        client,
        request_id,
        prefix: stripped.map(|stripped| prefix::forwarded(gateway, &head, stripped)),
        changes: Some(&route.request_headers),
        host: route.upstream_host.clone(),
        mirror: settings.mirror.as_ref().and_then(sample_mirror),
        identity: identity.as_ref(),
        failure_statuses: route.failure_statuses.clone(),
        ..Forwarding::to(upstream, upstream_target, policy)
    };
    prepare(gateway, head, body, target, forwarding)
}

/// The contents of a sticky route's cookie that are known before an endpoint is chosen.
struct SessionCookie {
    session: Session,
    /// The client uses TLS.
    is_secure: bool,
}

impl SessionCookie {
    fn new(gateway: &Gateway, head: &Parts, session: Session) -> Box<Self> {
        Box::new(Self { session, is_secure: gateway.shared.proxies.scheme(head) == "https" })
    }
}

/// Reports the outcome of the call to the route's limits, and applies its response headers.
fn finish(
    gateway: &Gateway,
    route: &Route,
    admission: Option<Box<Admission>>,
    cookie: Option<Box<SessionCookie>>,
    result: Result<Response<BoxBody>, CallError>,
) -> ProxyResult {
    match result {
        Ok(mut response) => {
            if let Some(admission) = admission {
                admission.on_response(&mut response);
            }
            route.response_headers.apply(response.headers_mut());
            if let Some(stickiness) = &route.stickiness
                && let Some(cookie) = cookie
                && let Some(ServedBy { endpoint, .. }) = response.extensions().get().cloned()
            {
                stickiness.set_cookie(
                    cookie.session,
                    &endpoint,
                    cookie.is_secure,
                    response.headers_mut(),
                );
            }
            allow_slow_reader(route, &mut response);
            Ok(response)
        }
        Err(error) => {
            if let Some(admission) = admission
                && error.is_upstream_failure()
            {
                admission.upstream_failed();
            }
            Err(call_problem(gateway, error))
        }
    }
}

/// Lets the client pause its download for as long as the route allows.
fn allow_slow_reader(route: &Route, response: &mut Response<BoxBody>) {
    let spec = route.spec();
    let idle_timeout = spec.idle_timeout_seconds.map(Duration::from_secs);
    if let Some(timeout) = idle_timeout.or(spec.policy.timeout_ms.map(Duration::from_millis))
        && response.body().size_hint().upper().is_none_or(|len| len > BUFFERED_BYTES)
    {
        response.extensions_mut().insert(ReadTimeout::new(timeout));
    }
}

/// Returns the mirror service if this request is sampled for mirroring.
fn sample_mirror(mirror: &Mirror) -> Option<String> {
    (system_random() % 100 < mirror.percent.into()).then(|| mirror.service.to_string())
}
