//! What every request passes through, once, in this order:
//!
//! 1. span, `x-trace-id`, duration (`telemetry`);
//! 2. `x-quartet-node`, and the trace id in problem documents;
//! 3. whether its caller may do this (`auth`);
//! 4. the bound on requests in progress, or on those that wait;
//! 5. the deadline;
//! 6. the bound on the body;
//! 7. the panic guard;
//! 8. the route, or 404, or 405.
//!
//! Probes and `/metrics` skip 4 to 6: a server with too much to do still says that it lives.

pub(crate) mod body;
mod in_flight;
mod waiting;

use std::any::Any;
use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr};
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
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
use pin_project_lite::pin_project;
use resilience::deadline::for_caller;
use telemetry::{Lookup, Observer, ServerLayer};
use tokio::time::{Sleep, sleep};
use tower::{Layer as _, Service, layer::layer_fn, service_fn};

use crate::auth::{After, Guard};
use crate::bounds::{Bounds, Own, is_grpc};
use crate::clock::Clock;
use crate::config::Limits;
use crate::deadline::Deadline;
use crate::extract::too_large;
use crate::faces::{Faces, Render};
use crate::front::{Front, Way};
use crate::listen::Peer;
use crate::long_poll;
use crate::problem::{self, Problem};
use crate::sse::Endless;
use body::{BoundedBody, MaxBody};
use in_flight::{InFlight, Permit};
use waiting::Waiting;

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
    pub(crate) clock: Clock,
    closing: Arc<AtomicBool>,
    pub(crate) faces: Faces,
    bounds: Bounds,
    /// Nobody: callers are not asked who they are.
    guard: Option<Arc<Guard>>,
}

impl Edge {
    pub(crate) fn new(node: &str, limits: Limits, clock: Clock, closing: Arc<AtomicBool>) -> Self {
        let node = HeaderValue::try_from(node).unwrap_or(HeaderValue::from_static("unnamed"));
        Self {
            node,
            in_flight: Arc::new(InFlight::new(limits.max_in_flight)),
            waiting: Waiting::new(&limits),
            limits,
            clock,
            closing,
            faces: Faces::default(),
            bounds: Bounds::default(),
            guard: None,
        }
    }

    /// What the service will say of its paths.
    pub(crate) fn with(self, faces: &Faces, bounds: &Bounds) -> Self {
        Self { faces: faces.clone(), bounds: bounds.clone(), ..self }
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
        Self { waiting: Waiting::new(&limits), limits, ..self.unguarded() }
    }

    /// The same without authentication. Both share the limit on requests in flight.
    pub(crate) fn unguarded(&self) -> Self {
        Self {
            node: self.node.clone(),
            in_flight: Arc::clone(&self.in_flight),
            waiting: Waiting::new(&self.limits),
            limits: self.limits.clone(),
            clock: self.clock.clone(),
            closing: Arc::clone(&self.closing),
            faces: self.faces.clone(),
            bounds: self.bounds.clone(),
            guard: None,
        }
    }
}

/// Puts the layers around `router`. Its fallbacks are replaced: what no route takes is a problem.
pub(crate) fn wrap(router: Router, edge: Arc<Edge>, server: ServerLayer) -> Router {
    router
        .method_not_allowed_fallback(method_not_allowed)
        .fallback(not_found)
        .layer(layer_fn(move |route| server.layer(stack(Arc::clone(&edge), route))))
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
    mut route: Route,
) -> impl Service<Request, Response = Response, Error = Infallible, Future: Send> + Clone + Send + Sync
{
    service_fn(move |mut request: Request| {
        let own = edge.bounds.at(request.uri().path());
        let (manner, terms) = edge.judge(&mut request, own);
        let admitted = terms.map(|terms| (route.call(request), terms));
        answer(Arc::clone(&edge), admitted, manner)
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
        let ways = front.ways().map(|way| (way, server.observer()));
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
        observer.observe(request, |mut request| {
            let own = way.own_bounds().or_else(|| self.edge.bounds.at(request.uri().path()));
            let (mut manner, terms) = self.edge.judge(&mut request, own);
            if way.passes_on() {
                // Faces are for the service's own paths.
                manner.face = None;
            }
            let admitted = terms.map(|terms| (way.answer(request).map(Ok), terms));
            // In a box, or every connection would hold room for it as long as it lives.
            Box::pin(answer(Arc::clone(&self.edge), admitted, manner))
        })
    }
}

/// What of a request decides how its answer looks.
struct Manner {
    is_http1: bool,
    face: Option<Render>,
    /// What is left to do about it.
    after: Option<After>,
}

/// On what terms a request is answered.
enum Terms {
    /// A probe: always, and without a bound.
    Probe,
    Bounded {
        /// The caller's own deadline.
        asked: Option<Deadline>,
        bound: Bound,
    },
}

/// What a request may take.
struct Bound {
    /// How long: the shorter of the caller's deadline and ours; none if there is neither.
    left: Option<Duration>,
    method: Method,
    address: IpAddr,
    place: Place,
}

/// Where a request counts.
enum Place {
    InProgress { _permit: Permit },
    Waiting { _place: waiting::Place },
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

fn answer(
    edge: Arc<Edge>,
    admitted: Result<(impl Future<Output = Result<Response, Infallible>>, Terms), Problem>,
    manner: Manner,
) -> impl Future<Output = Result<Response, Infallible>> {
    let (work, asked, bound) = match admitted {
        Err(problem) => {
            // Later: a problem names the trace that it belongs to.
            let refusal = async move { Ok(edge.finish(problem.into_response(), &manner)) };
            return Either::Left(refusal);
        }
        Ok((work, Terms::Probe)) => (work, None, None),
        Ok((work, Terms::Bounded { asked, bound })) => (work, asked, Some(bound)),
    };
    Either::Right(Work { work: for_whom(asked, guarded(work)), timer: None, bound, edge, manner })
}

pin_project! {
    /// What answers a request, within its bounds. No `async fn`, here and below: it would have room for
    /// `work` twice, and all that room is moved along.
    struct Work<F> {
        #[pin]
        work: F,
        // Made when first waited for.
        #[pin]
        timer: Option<Sleep>,
        bound: Option<Bound>,
        edge: Arc<Edge>,
        manner: Manner,
    }
}

impl<F: Future<Output = Response>> Future for Work<F> {
    type Output = Result<Response, Infallible>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut this = self.project();
        let (polled, waits) = long_poll::poll(|| this.work.poll(cx));
        let refused = match this.bound {
            Some(bound) if waits => bound.wait(&this.edge.waiting).err(),
            _ => None,
        };
        let response = match (refused, polled) {
            (Some(problem), _) => problem.into_response(),
            (None, Poll::Ready(response)) => lasting(response, this.bound, &this.edge.waiting),
            (None, Poll::Pending) => {
                let Some(Bound { left: Some(left), method, .. }) = this.bound else {
                    return Poll::Pending;
                };
                if this.timer.is_none() {
                    this.timer.set(Some(sleep(*left)));
                }
                let timer = this.timer.as_pin_mut().expect("the timer is set above");
                std::task::ready!(timer.poll(cx));
                expired(method).into_response()
            }
        };
        *this.bound = None;
        Poll::Ready(Ok(this.edge.finish(response, this.manner)))
    }
}

/// An answer that goes on keeps a place until it ends; without one it does not begin.
fn lasting(mut response: Response, bound: &mut Option<Bound>, waiting: &Waiting) -> Response {
    if response.extensions_mut().remove::<Endless>().is_none() {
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
    /// Judges a request. `own`: what the service bounds itself.
    fn judge(&self, request: &mut Request, own: Option<Own>) -> (Manner, Result<Terms, Problem>) {
        let (after, judged) = match &self.guard {
            None => (None, Ok(())),
            Some(guard) => match guard.judge(request) {
                Ok(after) => (after, Ok(())),
                Err(problem) => (None, Err(problem)),
            },
        };
        let manner = Manner {
            is_http1: request.version() < http::Version::HTTP_2,
            face: self.faces.of(request.uri().path(), request.headers()),
            after,
        };
        (manner, judged.and_then(|()| self.admit(request, own)))
    }

    /// Judges a request by what does not depend on its route.
    fn admit(&self, request: &mut Request, own: Option<Own>) -> Result<Terms, Problem> {
        if request.method() == Method::CONNECT {
            return Err(refuse_connect());
        }
        if is_quiet(request.uri().path()) {
            return Ok(Terms::Probe);
        }
        let Some(permit) = self.in_flight.try_enter() else {
            let detail = "too many requests in flight on this node (`limits.max_in_flight`); \
                 retry with backoff";
            return Err(Problem::new(Code::Overloaded, detail));
        };
        let now = self.clock.now();
        let asked = Deadline::from_headers(request.headers(), now)?;
        if let Some(deadline) = asked {
            request.extensions_mut().insert(deadline);
        }
        let ours = (own != Some(Own::Time)).then(|| Deadline(now + self.limits.request_timeout()));
        let until = asked.into_iter().chain(ours).min();
        let left = until.map(|until| until.remaining(now).ok_or_else(|| expired(&Method::GET)));
        let left = left.transpose()?;
        let method = request.method().clone();
        let peer = request.extensions().get::<Peer>();
        let address = peer.map_or(Ipv4Addr::UNSPECIFIED.into(), |peer| peer.address.ip());
        let is_read = peer.is_some_and(|peer| peer.is_read);
        let max = if own == Some(Own::Length) { u64::MAX } else { self.limits.max_body_bytes };
        // Whoever passes a conversation on lets it go on for as long as one side speaks.
        let is_passed_on = own == Some(Own::Time) && request.version() == http::Version::HTTP_2;
        if !(is_passed_on && is_grpc(request.headers())) {
            bound_body(self, request, (is_read, MaxBody(max)))?;
        }
        let place = Place::InProgress { _permit: permit };
        Ok(Terms::Bounded { asked, bound: Bound { left, method, address, place } })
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

/// Refuses a body that says it is too large, and watches one that does not.
fn bound_body(
    edge: &Edge,
    request: &mut Request,
    (is_read, max): (bool, MaxBody),
) -> Result<(), Problem> {
    if max.0 < request.body().size_hint().lower() {
        return Err(too_large(max));
    }
    if !is_read && !request.body().is_end_stream() {
        let body = std::mem::take(request.body_mut());
        *request.body_mut() = Body::new(BoundedBody::new(body, max, edge.limits.body_timeout()));
    }
    Ok(())
}

/// A read that is given up has done nothing. A write may have.
fn expired(method: &Method) -> Problem {
    if method.is_safe() {
        let detail =
            "the deadline expired before the response was ready; retry with a longer timeout";
        return Problem::new(Code::DeadlineExceeded, detail);
    }
    let detail = "the request timed out and may or may not have been applied; retry with the same \
         Idempotency-Key, or check the current state";
    Problem::new(Code::Indeterminate, detail)
}

/// A panic is our mistake and costs one request, not the connection.
fn guarded(
    work: impl Future<Output = Result<Response, Infallible>>,
) -> impl Future<Output = Response> {
    AssertUnwindSafe(work).catch_unwind().map(|outcome| match outcome {
        Ok(Ok(response)) => response,
        Err(panic) => Problem::internal(&Panicked(message(panic.as_ref()))).into_response(),
    })
}

#[derive(Debug, thiserror::Error)]
#[error("a handler panicked: {0}")]
struct Panicked(String);

fn message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref().cloned()).unwrap_or_else(|| "no message".to_owned())
}
