//! `http_server_request_duration_seconds` and `http_server_active_requests`.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use http::Method;
use mutex::RwLock;

use crate::method::known_method;
use crate::metrics::{Family, Gauge, Histogram, Registry, SECONDS};
use crate::trace::TraceContext;

/// The route label of requests that match no route. Their paths are unbounded.
const UNMATCHED: &str = "unmatched";

/// The number of series per route that are cached without a lock. Few routes have more.
const CACHED_SERIES: usize = 16;

/// The server's request metrics. Looking up an existing series does not allocate.
#[derive(Debug)]
pub(crate) struct HttpMetrics {
    durations: Family<Histogram>,
    active: Gauge,
    routes: RwLock<BTreeMap<Box<str>, Arc<Route>>>,
}

/// One route's histograms by method and status. They are kept in an append-only array, because a
/// lock that every request takes would bounce between cores.
#[derive(Debug)]
pub(crate) struct Route {
    name: Box<str>,
    active: Gauge,
    durations: Family<Histogram>,
    series: [OnceLock<Series>; CACHED_SERIES],
}

#[derive(Debug)]
struct Series {
    method: &'static str,
    status: u16,
    histogram: Histogram,
}

impl HttpMetrics {
    pub(crate) fn new(registry: &Registry) -> Self {
        Self {
            durations: registry.histograms(
                "http_server_request_duration_seconds",
                "Duration of HTTP requests, from request headers received to response \
                     headers ready.",
                &["http_request_method", "http_route", "http_response_status_code"],
                SECONDS,
            ),
            active: registry.gauge("http_server_active_requests", "HTTP requests in flight."),
            routes: RwLock::default(),
        }
    }

    /// Starts measuring a request. `cache` keeps the route for subsequent requests.
    pub(crate) fn start(
        &self,
        method: &Method,
        route: Option<&str>,
        cache: &OnceLock<Arc<Route>>,
        now: Instant,
    ) -> ActiveRequest {
        let name = route.unwrap_or(UNMATCHED);
        let cache = cache.get_or_init(|| self.route(name));
        let route = if *cache.name == *name { Arc::clone(cache) } else { self.route(name) };
        route.active.inc();
        ActiveRequest { route, method: known_method(method), start: now }
    }

    /// Counts a request that was rejected before it was parsed. Its duration is recorded as 0.
    pub(crate) fn count_rejected(&self, status: u16, context: TraceContext) {
        self.route(UNMATCHED).observe("_OTHER", status, 0.0, context);
    }

    fn route(&self, name: &str) -> Arc<Route> {
        let routes = self.routes.read();
        if let Some(route) = routes.get(name) {
            return Arc::clone(route);
        }
        drop(routes);
        let mut routes = self.routes.write();
        let route = routes.entry(name.into()).or_insert_with(|| {
            Arc::new(Route {
                name: name.into(),
                active: self.active.clone(),
                durations: self.durations.clone(),
                series: [const { OnceLock::new() }; CACHED_SERIES],
            })
        });
        Arc::clone(route)
    }
}

impl Route {
    fn observe(&self, method: &'static str, status: u16, seconds: f64, context: TraceContext) {
        for slot in &self.series {
            let series = slot.get_or_init(|| self.series(method, status));
            if (series.method, series.status) == (method, status) {
                return series.histogram.observe_for(seconds, Some(context));
            }
        }
        self.series(method, status).histogram.observe_for(seconds, Some(context));
    }

    fn series(&self, method: &'static str, status: u16) -> Series {
        let histogram = self.durations.with(&[method, &self.name, &status.to_string()]);
        Series { method, status, histogram }
    }
}

/// A request that counts as active until this is dropped.
#[derive(Debug)]
pub(crate) struct ActiveRequest {
    route: Arc<Route>,
    method: &'static str,
    start: Instant,
}

impl ActiveRequest {
    /// The route pattern. `None` if no route matched.
    pub(crate) fn route(&self) -> Option<&str> {
        Some(&*self.route.name).filter(|name| *name != UNMATCHED)
    }

    pub(crate) const fn method(&self) -> &'static str {
        self.method
    }

    pub(crate) const fn start(&self) -> Instant {
        self.start
    }

    /// Records the duration until the response headers were ready.
    pub(crate) fn finish(self, status: u16, context: TraceContext, now: Instant) {
        let seconds = now.duration_since(self.start).as_secs_f64();
        self.route.observe(self.method, status, seconds, context);
    }
}

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        self.route.active.dec();
    }
}
