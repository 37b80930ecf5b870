//! The middleware that every request passes through, in this order:
//!
//! 1. the access log, the server span, `x-trace-id` and the request metrics (`report`, `telemetry`);
//! 2. `x-quartet-node`, security headers, and the trace ID and format of problem documents;
//! 3. the checks of browsers' requests (`browser`) and of a public gateway's (`loopback_guard`),
//!    authentication and authorization (`auth`), then the client's rate limit (`rate_limit`);
//! 4. the limit on requests in flight or on long polls (`in_flight`, `long_poll_limit`),
//!    the request's options (`options`) and the body budget (`meter`);
//! 5. the deadline (`timeout`);
//! 6. panics (`handler`) and the body limit (`body`);
//! 7. the route, or 404, or 405.
//!
//! `exchange` runs these steps, and `admission` holds the state of steps 4 to 6.
//!
//! A request to a user's application skips authentication, the options and the body limit ([`crate::proxy`]).
//!
//! The service's own probes and `/metrics` skip the limits and the deadline, so an overloaded server
//! still reports that it is alive. Proxied requests with such a path do not.
//!
//! **Invariant:** only step 1 reports a status, because every later step may replace the response.

mod admission;
mod body;
mod content_coding;
mod exchange;
mod handler;
mod header_scan;
mod in_flight;
mod long_poll_limit;
mod loopback_guard;
mod meter;
mod method_not_allowed;
mod report;
mod timeout;

use std::convert::Infallible;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use axum::routing::Route;
use futures_util::FutureExt as _;
use http::HeaderValue;
use telemetry::{Lookup, Observer, ServerLayer};
use tower::{Service, layer::layer_fn, service_fn};

use crate::api_conventions::ConventionsSlot;
use crate::auth::Authenticator;
use crate::browser;
use crate::clock::Clock;
use crate::config::{LimitSettings, ServiceInfo};
use crate::context::Context;
use crate::drain_period::DrainPeriod;
use crate::error_formats::ErrorFormats;
use crate::fast_path::{FastPath, FastRoute, Responder, TrustedProxies};
use crate::limit_overrides::LimitOverrides;
use crate::options::Operations;
use crate::problem::Problem;
use crate::rate_limit::RateLimits;
use crate::request_info;
use crate::virtual_hosts::VirtualHosts;
pub(crate) use body::BodyLimit;
pub(crate) use exchange::Exchange;
use in_flight::InFlight;
use long_poll_limit::LongPollLimit;
use loopback_guard::LoopbackGuard;
use meter::BodyAdmission;
use report::AccessLogSlot;
pub(crate) use report::RejectionReporter;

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
    /// `None` on the peer listener.
    rate_limits: Option<RateLimits>,
    browser: Arc<browser::Guard>,
    loopback: Arc<LoopbackGuard>,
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
            node: HeaderValue::from_bytes(base.node.as_bytes())
                .unwrap_or(HeaderValue::from_static("unnamed")),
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
            rate_limits: Some(context.rate_limits().clone()),
            browser: Arc::new(guard),
            loopback: Arc::new(LoopbackGuard::new(context)),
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
        Self {
            long_polls,
            bodies,
            limits,
            browser,
            authenticator: None,
            rate_limits: None,
            ..self.clone()
        }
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

/// Wraps one route. The stack is a single service because axum boxes the future of each layer.
fn stack(
    middleware: Arc<Middleware>,
    observer: Observer,
    mut route: Route,
) -> impl Service<Request, Response = Response, Error = Infallible, Future: Send> + Clone + Send + Sync
{
    let observer = Arc::new(observer);
    service_fn(move |request: Request| {
        let mut handler = |request| route.call(request).map(|Ok(response)| response).boxed();
        Exchange::start(&middleware, &observer, request, Responder::Local, &mut handler)
    })
}

/// A [`FastPath`] wrapped in the same middleware as the router.
#[derive(Debug)]
pub(crate) struct FastPathService {
    routes: Vec<ObservedRoute>,
    pub(crate) hosts: Option<Arc<dyn VirtualHosts>>,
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
        Self { routes: routes.collect(), hosts: fast_path.hosts, middleware }
    }

    /// Returns the route that matches the request, and its pattern.
    pub(crate) fn find(&self, request: &Request) -> Option<(&ObservedRoute, &'static str)> {
        self.routes.iter().find_map(|observed| Some((observed, observed.route.pattern(request)?)))
    }

    pub(crate) fn call(
        &self,
        ObservedRoute { route, observer }: &ObservedRoute,
        request: Request,
    ) -> Exchange {
        let mut handler = |request| route.call(request);
        Exchange::start(&self.middleware, observer, request, route.responder(), &mut handler)
    }
}

impl Responder {
    /// Returns true for a probe or metrics scrape of this service.
    fn is_probe(self, path: &str) -> bool {
        self == Self::Local && is_quiet(path)
    }
}
