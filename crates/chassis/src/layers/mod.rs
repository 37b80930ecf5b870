//! The middleware that every request passes through, in this order:
//!
//! 1. the access log, the server span, `x-trace-id` and the request metrics (`report`, `telemetry`);
//! 2. `x-quartet-node`, security headers, and the trace ID and format of problem documents;
//! 3. the checks of browsers' requests (`browser`), then authentication and authorization (`auth`);
//! 4. the limit on requests in flight or on long polls (`in_flight`, `long_poll_limit`),
//!    the request's options (`options`) and the body budget (`meter`);
//! 5. the deadline (`timeout`);
//! 6. sensitive headers, panics and the body limit (`handler`);
//! 7. the route, or 404, or 405.
//!
//! A request to a user's application skips step 3, the options and the body limit ([`crate::proxy`]).
//!
//! The service's own probes and `/metrics` skip the limits and the deadline, so an overloaded server
//! still reports that it is alive. Proxied requests with such a path do not.
//!
//! **Invariant:** only step 1 reports a status, because every later step may replace the response.

mod body;
mod content_coding;
mod handler;
mod in_flight;
mod long_poll_limit;
mod meter;
mod method_not_allowed;
mod report;
mod timeout;

use std::convert::Infallible;
use std::future::poll_fn;
use std::net::Ipv4Addr;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::problem::Code;
use axum::Router;
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use axum::routing::Route;
use futures_util::FutureExt as _;
use futures_util::future::Either;
use http::{HeaderName, HeaderValue, Method, StatusCode, header};
use http_body::Body as _;
use resilience::deadline::for_caller;
use telemetry::{Lookup, Observer, ServerLayer, Undelivered};
use tower::{Service, layer::layer_fn, service_fn};

use crate::api_conventions::ConventionsSlot;
use crate::auth::{Authenticator, PostAuth};
use crate::browser;
use crate::clock::Clock;
use crate::config::{LimitSettings, ServiceInfo};
use crate::context::Context;
use crate::deadline::Deadline;
use crate::drain_period::DrainPeriod;
use crate::error_formats::{ErrorFormats, Render};
use crate::extract::MaxBody;
use crate::fast_path::{FastPath, FastRoute, Responder, TrustedProxies};
use crate::forwarded;
use crate::header_lookup::find_header;
use crate::limit_overrides::{LimitOverride, LimitOverrides, is_grpc};
use crate::options::{BodyCheck, Operations, UnreadBody};
use crate::problem::{self, Problem};
use crate::request_info;
pub(crate) use body::BodyLimit;
use in_flight::InFlight;
use long_poll_limit::{LongPollLimit, RequestPermit};
use meter::{BodyAdmission, Meter};
pub(crate) use report::RejectionReporter;
use report::{AccessLogSlot, ReportFuture};

/// The response header with the name of the node that served the request.
const X_QUARTET_NODE: HeaderName = HeaderName::from_static(api::headers::NODE);

/// The `Allow` value for `CONNECT`: the methods that any route may accept.
const METHODS: &str = "GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS";

/// Gives `telemetry` access to the route and the connection without a dependency on axum.
pub(crate) const LOOKUP: Lookup = Lookup {
    route: request_info::route,
    peer: request_info::peer_address,
    is_secure: request_info::is_secure,
    is_quiet,
};

/// Returns true for the paths of probes and metric scrapes, which are neither traced nor limited.
fn is_quiet(path: &str) -> bool {
    matches!(path, "/livez" | "/readyz" | "/healthz" | "/metrics" | "/health")
        || path.starts_with("/readyz/")
}

/// The state of the middleware, shared by all requests of one listener.
#[derive(Clone, Debug)]
pub(crate) struct Middleware {
    pub(crate) node: HeaderValue,
    pub(crate) limits: LimitSettings,
    in_flight: Arc<InFlight>,
    long_polls: LongPollLimit,
    bodies: BodyAdmission,
    pub(crate) clock: Clock,
    closing: Arc<AtomicBool>,
    drain: Arc<DrainPeriod>,
    pub(crate) error_formats: ErrorFormats,
    limit_overrides: LimitOverrides,
    /// Replaces `error_formats` and `limit_overrides` on the listener of a compatible API.
    conventions: ConventionsSlot,
    /// `None` if authentication is disabled.
    authenticator: Option<Arc<Authenticator>>,
    browser: Arc<browser::Guard>,
    pub(crate) access_log: AccessLogSlot,
    trusted_proxies: Arc<OnceLock<TrustedProxies>>,
    /// The operations whose options are checked. Only the client listener has any.
    pub(crate) operations: Arc<OnceLock<Operations>>,
}

impl Middleware {
    pub(crate) fn new(
        context: &Context<ServiceInfo>,
        closing: Arc<AtomicBool>,
        authenticator: Option<Arc<Authenticator>>,
    ) -> Self {
        let ServiceInfo { service, base, browser: rules, .. } = &*context.config;
        let guard = browser::Guard::new(service, &base.advertise, &base.browser, rules);
        Self {
            node: HeaderValue::try_from(&base.node).unwrap_or(HeaderValue::from_static("unnamed")),
            in_flight: Arc::new(InFlight::new(base.limits.max_in_flight)),
            long_polls: LongPollLimit::new(&base.limits),
            bodies: BodyAdmission::new(context.budget().clone(), &base.limits),
            limits: base.limits.clone(),
            clock: context.clock.clone(),
            closing,
            drain: Arc::clone(context.drain_period()),
            error_formats: context.faces.clone(),
            limit_overrides: context.bounds.clone(),
            conventions: ConventionsSlot::default(),
            authenticator,
            browser: Arc::new(guard),
            access_log: AccessLogSlot::default(),
            trusted_proxies: Arc::default(),
            operations: Arc::default(),
        }
    }

    /// Derives the middleware of the peer listener. Peer streams are endless, so bodies have an
    /// idle timeout but no size limit. Long polls are not limited, because the forwarding node
    /// counts them.
    pub(crate) fn for_peers(&self) -> Self {
        let limits = LimitSettings {
            max_body_bytes: u64::MAX,
            max_waiting: u32::MAX as usize,
            ..self.limits.clone()
        };
        let bodies = self.bodies.for_peers();
        let long_polls = LongPollLimit::new(&limits);
        let browser = Arc::new(browser::Guard::Closed);
        Self { long_polls, bodies, limits, browser, authenticator: None, ..self.clone() }
    }

    pub(crate) fn with_conventions(&self, conventions: ConventionsSlot) -> Self {
        Self { conventions, operations: Arc::default(), ..self.clone() }
    }

    /// Derives a middleware without authentication that shares the limit on requests in flight.
    pub(crate) fn unauthenticated(&self) -> Self {
        Self { long_polls: LongPollLimit::new(&self.limits), authenticator: None, ..self.clone() }
    }
}

/// Wraps `router` in the middleware, and replaces its 404 and 405 fallbacks with problems.
pub(crate) fn wrap(router: Router, middleware: Arc<Middleware>, server: ServerLayer) -> Router {
    method_not_allowed::add_fallback(router)
        .fallback(not_found)
        .layer(layer_fn(move |route| stack(Arc::clone(&middleware), server.observer(), route)))
}

async fn not_found(request: Request) -> Problem {
    Problem::no_such_path(request.uri().path())
}

/// `CONNECT` has no path, so no route can supply the `Allow` header.
fn reject_connect() -> Problem {
    let detail =
        format!("CONNECT is not allowed: this server is not a forward proxy; use one of {METHODS}");
    Problem::new(Code::MethodNotAllowed, detail).with_header(header::ALLOW, METHODS)
}

/// Wraps one route. The stack is a single service because axum boxes the future of each layer.
fn stack(
    middleware: Arc<Middleware>,
    observer: Observer,
    mut route: Route,
) -> impl Service<Request, Response = Response, Error = Infallible, Future: Send> + Clone + Send + Sync
{
    let observer = Arc::new(observer);
    service_fn(move |request: Request| {
        middleware.serve(&observer, request, Responder::Local, &mut |request| route.call(request))
    })
}

/// A [`FastPath`] wrapped in the same middleware as the router.
#[derive(Debug)]
pub(crate) struct FastPathService {
    routes: Vec<ObservedRoute>,
    middleware: Arc<Middleware>,
}

#[derive(Debug)]
pub(crate) struct ObservedRoute {
    route: FastRoute,
    observer: Observer,
}

impl ObservedRoute {
    pub(crate) fn is_application(&self) -> bool {
        self.route.responder() == Responder::Application
    }
}

impl FastPathService {
    pub(crate) fn new(
        fast_path: FastPath,
        middleware: Arc<Middleware>,
        server: &ServerLayer,
    ) -> Self {
        if let Some(log) = &fast_path.access_log {
            middleware.access_log.get_or_init(|| Arc::clone(log));
        }
        if let Some(proxies) = &fast_path.trusted_proxies {
            middleware.trusted_proxies.get_or_init(|| proxies.clone());
        }
        let routes = fast_path.routes.into_iter().map(|route| {
            let observer = match route.responder() {
                Responder::Local => server.observer(),
                Responder::Upstream => server.observer().without_quiet_paths(),
                Responder::Application => {
                    server.observer().without_quiet_paths().keeping_trace_id_header()
                }
            };
            ObservedRoute { route, observer }
        });
        Self { routes: routes.collect(), middleware }
    }

    /// Returns the route that matches the request, and its pattern.
    pub(crate) fn find(&self, request: &Request) -> Option<(&ObservedRoute, &'static str)> {
        self.routes.iter().find_map(|observed| Some((observed, observed.route.pattern(request)?)))
    }

    pub(crate) fn call(
        &self,
        ObservedRoute { route, observer }: &ObservedRoute,
        request: Request,
    ) -> impl Future<Output = Result<Response, Infallible>> + use<> {
        let mut handler = |request| route.call(request).map(Ok);
        self.middleware.serve(observer, request, route.responder(), &mut handler)
    }
}

impl Responder {
    /// Returns true for a probe or metrics scrape of this service.
    fn is_probe(self, path: &str) -> bool {
        self == Self::Local && is_quiet(path)
    }
}

/// The properties of a request that are needed to finish its response.
struct ResponseContext {
    is_http1: bool,
    error_format: Option<Render>,
    post_auth: Option<PostAuth>,
    client: browser::Client,
    /// The `X-Forwarded-Prefix` to prepend to `Location`.
    prefix: Option<HeaderValue>,
}

/// The limits of an admitted request. A probe has none.
struct Admission {
    /// The client's own deadline.
    deadline: Option<Deadline>,
    /// The shorter of the client's deadline and the request timeout, if either applies.
    timeout: Option<Duration>,
    /// The request timeout, if it is the shorter one. Progress of the request body restarts it.
    restart: Option<timeout::Restart>,
    /// `None` if the body is complete and within the limit, or is a gRPC stream.
    body_limit: Option<BodyLimit>,
    meter: Meter,
    method: Method,
    permit: RequestPermit,
    body_check: Option<Box<BodyCheck>>,
}

/// Runs a handler within the limits of its request.
async fn run(
    handler: impl Future<Output = Response>,
    admission: Admission,
    unread: Option<Box<UnreadBody>>,
    middleware: &Middleware,
) -> Response {
    let Admission { deadline, timeout, restart, body_limit, mut meter, method, permit, .. } =
        admission;
    if let Some(body) = unread
        && let Err(problem) = Box::pin(body.check(middleware.limits.body_timeout())).await
    {
        return problem.into_response();
    }
    let mut handler = pin!(with_deadline(deadline, handler));
    let mut permit = Some(permit);
    let counted = poll_fn(|cx| {
        meter.scope.enter(|| middleware.long_polls.poll_handler(handler.as_mut(), &mut permit, cx))
    });
    let extension = || restart?.remaining(body_limit.as_ref()?.last_data()?);
    let mut response = match timeout {
        Some(limit) => timeout::enforce(counted, limit, extension, &method).await,
        None => counted.await,
    };
    if body_limit.is_some_and(|limit| limit.is_disconnected()) {
        response.extensions_mut().insert(Undelivered);
    }
    meter.response(response, &middleware.bodies)
}

/// Propagates the client's deadline to the calls that `handler` makes.
fn with_deadline<F: Future<Output = Response>>(
    deadline: Option<Deadline>,
    handler: F,
) -> impl Future<Output = Response> {
    match deadline {
        Some(Deadline(at)) => {
            Either::Left(for_caller(resilience::deadline::Deadline::new(at), handler))
        }
        None => Either::Right(handler),
    }
}

impl Middleware {
    /// Passes a request through all the middleware to `handler`.
    fn serve<F>(
        self: &Arc<Self>,
        observer: &Observer,
        mut request: Request,
        responder: Responder,
        handler: &mut dyn FnMut(Request) -> F,
    ) -> impl Future<Output = Result<Response, Infallible>> + use<F>
    where
        F: Future<Output = Result<Response, Infallible>>,
    {
        let mut entry = None;
        if let Some(log) = self.access_log.get()
            && !responder.is_probe(request.uri().path())
        {
            let (mut head, body) = request.into_parts();
            entry = Some(log.start(&mut head));
            request = Request::from_parts(head, body);
        }
        let is_head = request.method() == Method::HEAD;
        let response = observer.observe(request, |request| self.call(request, responder, handler));
        ReportFuture::new(response, entry, responder, is_head, &self.drain)
    }

    /// The middleware within the server span.
    fn call<F>(
        self: &Arc<Self>,
        mut request: Request,
        responder: Responder,
        handler: &mut dyn FnMut(Request) -> F,
    ) -> impl Future<Output = Result<Response, Infallible>> + use<F>
    where
        F: Future<Output = Result<Response, Infallible>>,
    {
        if telemetry::trace::is_recorded() {
            self.record_client(&request);
        }
        let (context, admitted) = self.authorize_and_admit(&mut request, responder);
        let mut unread = None;
        let admitted = admitted.map(|mut admission| {
            let mut fields = None;
            match admission.as_mut().and_then(|it| it.body_check.take()).map(|check| *check) {
                Some(BodyCheck::Merge(moved)) => fields = Some(moved),
                Some(BodyCheck::Unread(body)) => unread = Some(Box::new(body)),
                None => (),
            }
            let body_limit = admission.as_ref().and_then(|it| it.body_limit.as_ref());
            let mut metered = |request| match (&admission, fields.take()) {
                (Some(it), None) => handler(it.meter.request(request)),
                (Some(it), Some(fields)) => handler(fields.merge_into(it.meter.request(request))),
                (None, _) => handler(request),
            };
            (handler::call(&mut metered, request, body_limit), admission)
        });
        let middleware = Arc::clone(self);
        // Boxed here, or each enclosing layer would copy the future, and every idle connection would
        // reserve memory for it.
        Box::pin(async move {
            let response = match admitted {
                Ok((handler, Some(admission))) => {
                    run(handler, admission, unread, &middleware).await
                }
                Ok((probe, None)) => probe.await,
                Err(problem) => problem.into_response(),
            };
            Ok(middleware.finish(response, &context))
        })
    }

    fn record_client(&self, request: &Request) {
        let Some(peer) = request_info::peer_address(request.extensions()) else { return };
        let client = self.trusted_proxies.get().map_or(peer.ip(), |TrustedProxies(is_trusted)| {
            forwarded::client_address(request.headers(), peer.ip(), &**is_trusted)
        });
        telemetry::trace::annotate_request("client.address", client.to_canonical().to_string());
    }

    fn authorize_and_admit(
        &self,
        request: &mut Request,
        responder: Responder,
    ) -> (ResponseContext, Result<Option<Admission>, Problem>) {
        let mut context = ResponseContext {
            is_http1: request.version() < http::Version::HTTP_2,
            error_format: None,
            post_auth: None,
            client: browser::Client::Browser,
            prefix: None,
        };
        if responder == Responder::Application {
            context.client = browser::Client::Exempt;
            return (context, self.admit(request, responder, Some(LimitOverride::Time)));
        }
        match self.browser.check(request) {
            Ok(client) => context.client = client,
            // A compatible API's error format could drop the setting's name, or add CORS headers.
            Err(problem) => return (context, Err(problem)),
        }
        let conventions = self.conventions.get();
        if let Some(conventions) = conventions {
            (conventions.normalize_token)(request);
        }
        let authorized = self.authenticator.as_ref().map_or(Ok(None), |it| it.authorize(request));
        let authorized = authorized.map(|post_auth| context.post_auth = post_auth);
        let path = request.uri().path();
        let limit_override = match (responder, conventions) {
            (Responder::Local, Some(conventions)) => {
                context.error_format = Some(conventions.render_error);
                (conventions.has_own_timeout)(request).then_some(LimitOverride::Time)
            }
            (Responder::Local, None) => {
                context.error_format = self.error_formats.for_request(path, request.headers());
                self.limit_overrides.for_path(path)
            }
            (Responder::Upstream | Responder::Application, _) => Some(LimitOverride::Time),
        };
        context.prefix = self.prefix(request, responder);
        (context, authorized.and_then(|()| self.admit(request, responder, limit_override)))
    }

    /// The `X-Forwarded-Prefix` of a request that this service handles itself. The header is removed
    /// if the peer is not trusted.
    fn prefix(&self, request: &mut Request, responder: Responder) -> Option<HeaderValue> {
        if responder == Responder::Upstream {
            return None;
        }
        let prefix = find_header(request.headers(), forwarded::PREFIX)?.clone();
        if let Some(TrustedProxies(is_trusted)) = self.trusted_proxies.get()
            && !request_info::peer_address(request.extensions())
                .is_some_and(|peer| is_trusted(peer.ip()))
        {
            request.headers_mut().remove(forwarded::PREFIX);
            return None;
        }
        Some(prefix)
    }

    /// Takes a permit and computes the limits of a request.
    fn admit(
        &self,
        request: &mut Request,
        responder: Responder,
        limit_override: Option<LimitOverride>,
    ) -> Result<Option<Admission>, Problem> {
        if request.method() == Method::CONNECT {
            return Err(reject_connect());
        }
        if responder.is_probe(request.uri().path()) {
            return Ok(None);
        }
        let Some(permit) = self.in_flight.try_enter() else {
            let detail = "too many requests in flight on this node (`limits.max_in_flight`); \
                 retry with backoff";
            return Err(Problem::new(Code::Overloaded, detail));
        };
        let now = self.clock.now();
        let deadline = Deadline::from_headers(request.headers(), now)?;
        if let Some(deadline) = deadline {
            request.extensions_mut().insert(deadline);
        }
        let server_deadline = (limit_override != Some(LimitOverride::Time))
            .then(|| Deadline(now + self.limits.request_timeout()));
        // The handler has not started, so even a write has had no effect.
        let expired = || timeout::expired(&Method::GET);
        let until = deadline.into_iter().chain(server_deadline).min();
        let timeout = until.map(|until| until.remaining(now).ok_or_else(expired)).transpose()?;
        let peer = request_info::peer_address(request.extensions());
        let address = peer.map_or(Ipv4Addr::UNSPECIFIED.into(), |peer| peer.ip());
        let caller = self.authenticator.as_ref().map(|_| crate::Caller::of(request.extensions()));
        // This comes first, because it may take the body.
        let body_check = match (responder, self.operations.get()) {
            (Responder::Local, Some(operations)) => operations.check(request)?,
            _ => None,
        };
        Ok(Some(Admission {
            body_check,
            deadline,
            timeout,
            restart: (server_deadline == until)
                .then(|| timeout::Restart { limit: self.limits.request_timeout(), deadline }),
            body_limit: match responder {
                Responder::Application => None,
                _ => self.body_limit(request, limit_override),
            },
            meter: self.bodies.admit(request, responder, limit_override)?,
            method: request.method().clone(),
            permit: RequestPermit::InFlight { _permit: permit, address, caller },
        }))
    }

    /// Returns the limit to enforce on the body, if it needs one.
    fn body_limit(
        &self,
        request: &Request,
        limit_override: Option<LimitOverride>,
    ) -> Option<BodyLimit> {
        let is_endless = limit_override == Some(LimitOverride::Length);
        let max = if is_endless { u64::MAX } else { self.limits.max_body_bytes };
        let body = request.body();
        let is_received = request_info::is_body_received(request.extensions());
        let fits = (is_received && body.size_hint().lower() <= max) || body.is_end_stream();
        // A proxied gRPC stream may be of any length and may be idle in one direction.
        let is_proxied_grpc = || {
            limit_override == Some(LimitOverride::Time)
                && request.version() == http::Version::HTTP_2
                && is_grpc(request.headers())
        };
        (!fits && !is_proxied_grpc())
            .then(|| BodyLimit::new(MaxBody(max), self.limits.body_timeout()))
    }

    /// Applies the error format and the common headers to a response, and writes the audit record.
    fn finish(&self, mut response: Response, context: &ResponseContext) -> Response {
        if let (Some(PostAuth::CountFailure(address)), Some(authenticator)) =
            (&context.post_auth, &self.authenticator)
            && response.status() == StatusCode::UNAUTHORIZED
            && let Err(problem) = authenticator.count(*address)
        {
            response = problem.into_response();
        }
        problem::finish(&mut response, context.error_format);
        context.client.protect(&mut response);
        if let Some(prefix) = &context.prefix {
            forwarded::prefix_location(response.headers_mut(), prefix);
        }
        if let Some(PostAuth::Audit(record)) = &context.post_auth {
            record.log(response.status());
        }
        response.headers_mut().entry(X_QUARTET_NODE).or_insert_with(|| self.node.clone());
        if context.is_http1
            && self.closing.load(Ordering::Relaxed)
            && response.status() != StatusCode::SWITCHING_PROTOCOLS
        {
            // The client opens its next connection elsewhere. HTTP/2 gets a GOAWAY instead.
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }
}
