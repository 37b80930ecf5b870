//! The middleware that every request passes through, in this order:
//!
//! 1. the access log, the server span, `x-trace-id` and the request metrics (`report`, `telemetry`);
//! 2. `x-quartet-node`, security headers, and the trace ID and format of problem documents;
//! 3. the checks of browsers' requests (`browser`), then authentication and authorization (`auth`);
//! 4. the limit on requests in flight, or on long polls and streams, and the body budget (`meter`);
//! 5. the deadline (`timeout`);
//! 6. sensitive headers, panics and the body limit (`handler`);
//! 7. the route, or 404, or 405.
//!
//! The service's own probes and `/metrics` skip the limits and the deadline, so an overloaded server
//! still reports that it is alive. Proxied requests with such a path do not.
//!
//! **Invariant:** only step 1 reports a status, because every later step may replace the response.

pub(crate) mod body;
mod content_coding;
mod handler;
mod in_flight;
mod long_poll_limit;
mod meter;
mod report;
mod timeout;

use std::convert::Infallible;
use std::future::poll_fn;
use std::net::{IpAddr, Ipv4Addr};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use api::problem::Code;
use axum::Router;
use axum::body::Body;
use axum::extract::{MatchedPath, Request};
use axum::response::{IntoResponse as _, Response};
use axum::routing::Route;
use futures_util::FutureExt as _;
use futures_util::future::Either;
use http::{HeaderName, HeaderValue, Method, StatusCode, header};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use resilience::deadline::for_caller;
use telemetry::{Lookup, Observer, ServerLayer, Undelivered};
use tower::{Service, layer::layer_fn, service_fn};

use crate::auth::{After, Guard};
use crate::browser;
use crate::budget::Budget;
use crate::clock::Clock;
use crate::config::Limits;
use crate::deadline::Deadline;
use crate::error_formats::{Faces, Render};
use crate::fast_path::{Front, TrustedProxies, Way};
use crate::forwarded;
use crate::limit_overrides::{Bounds, Own, is_grpc};
use crate::listen::Peer;
use crate::long_poll;
use crate::problem::{self, Problem};
use crate::sse::Endless;
use body::{BodyLimit, MaxBody};
use in_flight::{InFlight, Permit};
use long_poll_limit::Waiting;
use meter::{BodyAdmission, Meter};
pub(crate) use report::RejectionReporter;
use report::{AccessLogSlot, ReportFuture};

/// Which node answered.
const X_QUARTET_NODE: HeaderName = HeaderName::from_static(api::headers::NODE);

/// What some path or other takes.
const METHODS: &str = "GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS";

/// How the layers ask axum what `telemetry` wants to know.
pub(crate) const LOOKUP: Lookup = Lookup {
    route,
    peer: |extensions| extensions.get::<Peer>().map(|peer| peer.address),
    is_secure: crate::is_secure,
    is_quiet,
};

/// The pattern of the path that a request came to, such as `/v1/kv/{*key}`.
#[must_use]
pub fn route(extensions: &http::Extensions) -> Option<&str> {
    match extensions.get::<Peer>().and_then(|peer| peer.route) {
        Some(route) => Some(route),
        None => extensions.get::<MatchedPath>().map(MatchedPath::as_str),
    }
}

/// Asked every few seconds by machines.
fn is_quiet(path: &str) -> bool {
    matches!(path, "/livez" | "/readyz" | "/healthz" | "/metrics" | "/health")
        || path.starts_with("/readyz/")
}

/// What the layers of one server share.
#[derive(Debug)]
pub(crate) struct Edge {
    pub(crate) node: HeaderValue,
    pub(crate) limits: Limits,
    in_flight: Arc<InFlight>,
    waiting: Waiting,
    bodies: BodyAdmission,
    pub(crate) clock: Clock,
    closing: Arc<AtomicBool>,
    pub(crate) faces: Faces,
    bounds: Bounds,
    /// Nobody: callers are not asked who they are.
    guard: Option<Arc<Guard>>,
    browser: Arc<browser::Guard>,
    pub(crate) access_log: AccessLogSlot,
    trusted_proxies: Arc<OnceLock<TrustedProxies>>,
}

impl Edge {
    pub(crate) fn new(
        node: &str,
        limits: Limits,
        clock: Clock,
        closing: Arc<AtomicBool>,
        budget: Budget,
    ) -> Self {
        let node = HeaderValue::try_from(node).unwrap_or(HeaderValue::from_static("unnamed"));
        Self {
            node,
            in_flight: Arc::new(InFlight::new(limits.max_in_flight)),
            waiting: Waiting::new(&limits),
            bodies: BodyAdmission::new(budget, &limits),
            limits,
            clock,
            closing,
            faces: Faces::default(),
            bounds: Bounds::default(),
            guard: None,
            browser: Arc::new(browser::Guard::Closed),
            access_log: AccessLogSlot::default(),
            trusted_proxies: Arc::default(),
        }
    }

    /// What the service will say of its paths.
    pub(crate) fn with(self, faces: &Faces, bounds: &Bounds) -> Self {
        Self { faces: faces.clone(), bounds: bounds.clone(), ..self }
    }

    /// Serves the browsers that `guard` admits, instead of none.
    pub(crate) fn with_browser_guard(self, guard: browser::Guard) -> Self {
        Self { browser: Arc::new(guard), ..self }
    }

    /// Asks callers who they are.
    pub(crate) fn guarded(self, guard: Option<Arc<Guard>>) -> Self {
        Self { guard, ..self }
    }

    /// The same for the peer listener: what peers stream to each other has no end, so a body may
    /// have any length. Its silence stays bounded. And whoever waits there has a place at the node that asks.
    pub(crate) fn for_peers(&self) -> Self {
        let limits = Limits {
            max_body_bytes: u64::MAX,
            max_waiting: u32::MAX as usize,
            ..self.limits.clone()
        };
        let bodies = self.bodies.for_peers();
        Self { waiting: Waiting::new(&limits), bodies, limits, ..self.unguarded() }
            .with_browser_guard(browser::Guard::Closed)
    }

    /// The same without authentication. Both share the limit on requests in flight.
    pub(crate) fn unguarded(&self) -> Self {
        Self {
            node: self.node.clone(),
            in_flight: Arc::clone(&self.in_flight),
            waiting: Waiting::new(&self.limits),
            bodies: self.bodies.clone(),
            limits: self.limits.clone(),
            clock: self.clock.clone(),
            closing: Arc::clone(&self.closing),
            faces: self.faces.clone(),
            bounds: self.bounds.clone(),
            guard: None,
            browser: Arc::clone(&self.browser),
            access_log: Arc::clone(&self.access_log),
            trusted_proxies: Arc::clone(&self.trusted_proxies),
        }
    }
}

/// Puts the layers around `router`. Its fallbacks are replaced: what no route takes is a problem.
pub(crate) fn wrap(router: Router, edge: Arc<Edge>, server: ServerLayer) -> Router {
    router
        .method_not_allowed_fallback(method_not_allowed)
        .fallback(not_found)
        .layer(layer_fn(move |route| stack(Arc::clone(&edge), server.observer(), route)))
}

async fn not_found(request: Request) -> Problem {
    Problem::nothing_at(request.uri().path())
}

/// CONNECT names no path, so no route could say which methods it takes.
fn refuse_connect() -> Problem {
    let detail = "CONNECT is not supported: this server is not a forward proxy";
    Problem::new(Code::MethodNotAllowed, detail).with_header(header::ALLOW, METHODS)
}

async fn method_not_allowed(request: Request) -> Problem {
    let method = request.method();
    let detail = format!(
        "{method} is not allowed on this path; the `Allow` header lists the methods that are"
    );
    Problem::new(Code::MethodNotAllowed, detail)
}

/// The layers around one route. Written as one service, because axum boxes what each layer makes.
fn stack(
    edge: Arc<Edge>,
    observer: Observer,
    mut route: Route,
) -> impl Service<Request, Response = Response, Error = Infallible, Future: Send> + Clone + Send + Sync
{
    let observer = Arc::new(observer);
    service_fn(move |request: Request| {
        edge.serve(&observer, request, Responder::Local, &mut |request| route.call(request))
    })
}

/// A [`Front`] with the layers that routes have.
#[derive(Debug)]
pub(crate) struct Fronted {
    ways: Vec<(Way, Observer)>,
    edge: Arc<Edge>,
}

impl Fronted {
    pub(crate) fn new(front: Front, edge: Arc<Edge>, server: &ServerLayer) -> Self {
        if let Some(log) = &front.access_log {
            edge.access_log.get_or_init(|| Arc::clone(log));
        }
        if let Some(proxies) = &front.trusted_proxies {
            edge.trusted_proxies.get_or_init(|| proxies.clone());
        }
        let ways = front.ways().map(|way| match way.passes_on() {
            true => (way, server.observer().without_quiet_paths()),
            false => (way, server.observer()),
        });
        Self { ways: ways.collect(), edge }
    }

    /// Who answers this, and the pattern of its path.
    pub(crate) fn find(&self, request: &Request) -> Option<(&(Way, Observer), &'static str)> {
        self.ways.iter().find_map(|way| Some((way, way.0.pattern(request)?)))
    }

    pub(crate) fn answer(
        &self,
        (way, observer): &(Way, Observer),
        request: Request,
    ) -> impl Future<Output = Result<Response, Infallible>> + use<> {
        let responder = if way.passes_on() { Responder::Upstream } else { Responder::Local };
        let mut handler = |request| way.answer(request).map(Ok);
        // Boxed, or every idle connection would reserve memory for the future.
        Box::pin(self.edge.serve(observer, request, responder, &mut handler))
    }
}

/// The origin of a request's response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Responder {
    /// A handler of this service.
    Local,
    /// A server to which this service proxies the request, with a timeout of its own.
    Upstream,
}

impl Responder {
    /// Returns true for a probe or metrics scrape of this service.
    fn is_probe(self, path: &str) -> bool {
        self == Self::Local && is_quiet(path)
    }
}

/// What of a request decides how its answer looks.
struct Manner {
    is_http1: bool,
    face: Option<Render>,
    /// What is left to do about it.
    after: Option<After>,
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
    bound: Bound,
}

/// A request's permit, and the client address that a long poll is counted against.
struct Bound {
    address: IpAddr,
    place: Place,
}

/// Where a request counts.
enum Place {
    InProgress { _permit: Permit },
    Waiting { _place: long_poll_limit::Place },
}

impl Bound {
    /// From now on the request waits for something to happen.
    fn wait(&mut self, waiting: &Waiting) -> Result<(), Problem> {
        if let Place::InProgress { .. } = self.place {
            self.place = Place::Waiting { _place: waiting.try_enter(self.address)? };
        }
        Ok(())
    }
}

/// Runs a handler within the limits of its request.
async fn run(
    handler: impl Future<Output = Response>,
    admission: Admission,
    edge: &Edge,
) -> Response {
    let Admission { deadline, timeout, restart, body_limit, mut meter, method, bound } = admission;
    let mut handler = pin!(for_whom(deadline, handler));
    let mut bound = Some(bound);
    let counted = poll_fn(|cx| {
        meter.scope.enter(|| poll_counted(handler.as_mut(), &mut bound, &edge.waiting, cx))
    });
    let extension = || restart?.remaining(body_limit.as_ref()?.last_data()?);
    let mut response = match timeout {
        Some(limit) => timeout::enforce(counted, limit, extension, &method).await,
        None => counted.await,
    };
    if body_limit.is_some_and(|limit| limit.is_disconnected()) {
        response.extensions_mut().insert(Undelivered);
    }
    meter.response(response, &edge.bodies)
}

/// Polls a handler. A request that becomes a long poll or a stream trades its permit for a waiting one.
fn poll_counted(
    handler: Pin<&mut impl Future<Output = Response>>,
    bound: &mut Option<Bound>,
    waiting: &Waiting,
    cx: &mut Context<'_>,
) -> Poll<Response> {
    let (polled, waits) = long_poll::poll(|| handler.poll(cx));
    if waits && let Some(Err(problem)) = bound.as_mut().map(|bound| bound.wait(waiting)) {
        return Poll::Ready(problem.into_response());
    }
    polled.map(|response| lasting(response, bound, waiting))
}

/// An answer that goes on keeps a place until it ends; without one it does not begin.
fn lasting(response: Response, bound: &mut Option<Bound>, waiting: &Waiting) -> Response {
    if response.extensions().get::<Endless>().is_none() {
        return response;
    }
    let Some(mut bound) = bound.take() else { return response };
    match bound.wait(waiting) {
        Err(problem) => problem.into_response(),
        Ok(()) => response.map(|body| {
            Body::new(body.map_frame(move |frame| {
                let _held = &bound.place;
                frame
            }))
        }),
    }
}

/// Lets the calls that `work` makes end with its caller's deadline.
fn for_whom<F: Future<Output = Response>>(
    asked: Option<Deadline>,
    work: F,
) -> impl Future<Output = Response> {
    match asked {
        Some(Deadline(at)) => {
            Either::Left(for_caller(resilience::deadline::Deadline::new(at), work))
        }
        None => Either::Right(work),
    }
}

impl Edge {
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
        ReportFuture::new(response, entry, responder, is_head)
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
        let (manner, admitted) = self.judge(&mut request, responder);
        let admitted = admitted.map(|admission| {
            let body_limit = admission.as_ref().and_then(|it| it.body_limit.as_ref());
            let mut metered = |request| match &admission {
                Some(admission) => handler(admission.meter.request(request)),
                None => handler(request),
            };
            (handler::call(&mut metered, request, body_limit), admission)
        });
        let edge = Arc::clone(self);
        async move {
            let response = match admitted {
                Ok((handler, Some(admission))) => run(handler, admission, &edge).await,
                Ok((probe, None)) => probe.await,
                Err(problem) => problem.into_response(),
            };
            Ok(edge.finish(response, &manner))
        }
    }

    /// Authorizes and admits a request.
    fn judge(
        &self,
        request: &mut Request,
        responder: Responder,
    ) -> (Manner, Result<Option<Admission>, Problem>) {
        let is_http1 = request.version() < http::Version::HTTP_2;
        let client = match self.browser.check(request) {
            Ok(client) => client,
            Err(problem) => {
                // The error format of a compatible API could drop the name of the setting, or add CORS headers.
                let client = browser::Client::Browser;
                return (
                    Manner { is_http1, face: None, after: None, client, prefix: None },
                    Err(problem),
                );
            }
        };
        let (after, judged) = match &self.guard {
            None => (None, Ok(())),
            Some(guard) => match guard.judge(request) {
                Ok(after) => (after, Ok(())),
                Err(problem) => (None, Err(problem)),
            },
        };
        let path = request.uri().path();
        let (face, own) = match responder {
            Responder::Local => (self.faces.of(path, request.headers()), self.bounds.at(path)),
            Responder::Upstream => (None, Some(Own::Time)),
        };
        let prefix = self.prefix(request, responder);
        let manner = Manner { is_http1, face, after, client, prefix };
        (manner, judged.and_then(|()| self.admit(request, responder, own)))
    }

    /// The `X-Forwarded-Prefix` of a request that this service handles itself. The header is removed
    /// if the peer is not trusted.
    fn prefix(&self, request: &mut Request, responder: Responder) -> Option<HeaderValue> {
        if responder == Responder::Upstream {
            return None;
        }
        let prefix = crate::header_lookup(request.headers(), forwarded::PREFIX)?.clone();
        if let Some(TrustedProxies(is_trusted)) = self.trusted_proxies.get()
            && !crate::peer_address(request.extensions()).is_some_and(|peer| is_trusted(peer.ip()))
        {
            request.headers_mut().remove(forwarded::PREFIX);
            return None;
        }
        Some(prefix)
    }

    /// Takes a permit and computes the limits of a request. `own` is the limit that the service enforces.
    fn admit(
        &self,
        request: &mut Request,
        responder: Responder,
        own: Option<Own>,
    ) -> Result<Option<Admission>, Problem> {
        if request.method() == Method::CONNECT {
            return Err(refuse_connect());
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
        let ours = (own != Some(Own::Time)).then(|| Deadline(now + self.limits.request_timeout()));
        // The handler has not started, so even a write has had no effect.
        let expired = || timeout::expired(&Method::GET);
        let until = deadline.into_iter().chain(ours).min();
        let timeout = until.map(|until| until.remaining(now).ok_or_else(expired)).transpose()?;
        let peer = request.extensions().get::<Peer>();
        let address = peer.map_or(Ipv4Addr::UNSPECIFIED.into(), |peer| peer.address.ip());
        Ok(Some(Admission {
            deadline,
            timeout,
            restart: (ours == until)
                .then(|| timeout::Restart { limit: self.limits.request_timeout(), deadline }),
            body_limit: self.body_limit(request, own, peer.is_some_and(|peer| peer.is_read)),
            meter: self.bodies.admit(request, responder, own)?,
            method: request.method().clone(),
            bound: Bound { address, place: Place::InProgress { _permit: permit } },
        }))
    }

    /// `is_read`: the listener has already received the whole body.
    fn body_limit(&self, request: &Request, own: Option<Own>, is_read: bool) -> Option<BodyLimit> {
        let max = if own == Some(Own::Length) { u64::MAX } else { self.limits.max_body_bytes };
        let body = request.body();
        let fits = (is_read && body.size_hint().lower() <= max) || body.is_end_stream();
        // A proxied gRPC stream may be of any length and may be idle in one direction.
        let is_proxied_grpc = || {
            own == Some(Own::Time)
                && request.version() == http::Version::HTTP_2
                && is_grpc(request.headers())
        };
        (!fits && !is_proxied_grpc())
            .then(|| BodyLimit::new(MaxBody(max), self.limits.body_timeout()))
    }

    /// What every answer has.
    fn finish(&self, mut response: Response, manner: &Manner) -> Response {
        if let (Some(After::Count(address)), Some(guard)) = (&manner.after, &self.guard)
            && response.status() == StatusCode::UNAUTHORIZED
            && let Err(problem) = guard.count(*address)
        {
            response = problem.into_response();
        }
        problem::finish(&mut response, manner.face);
        manner.client.protect(&mut response);
        if let Some(prefix) = &manner.prefix {
            forwarded::prefix_location(response.headers_mut(), prefix);
        }
        if let Some(After::Note(act)) = &manner.after {
            act.log(response.status());
        }
        response.headers_mut().entry(X_QUARTET_NODE).or_insert_with(|| self.node.clone());
        if manner.is_http1 && self.closing.load(Ordering::Relaxed) {
            // The client opens its next connection elsewhere. HTTP/2 gets a GOAWAY instead.
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }
}
