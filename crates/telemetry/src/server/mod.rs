//! HTTP server instrumentation: the span, the `x-trace-id` header and the duration of each request.

mod measurement;
mod metrics;

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use http::uri::Authority;
use http::{Extensions, HeaderValue, Request, Response, StatusCode, header};
use opentelemetry::trace::SpanKind;
use pin_project_lite::pin_project;
use tower::{Layer, Service};

use self::metrics::{HttpMetrics, Route};
use crate::clock::now;
use crate::method::known_method;
use crate::metrics::Registry;
use crate::trace::{self, ActiveSpan, Fate, Scope, Span, TraceContext, Value};
use measurement::record_response;
pub use measurement::{Failure, Observation, Undelivered};

/// Accessors that the web framework supplies, so that this crate does not depend on one.
#[derive(Clone, Copy, Debug)]
pub struct Lookup {
    /// The pattern that matched, such as `/v1/kv/{key}`.
    pub route: fn(&Extensions) -> Option<&str>,
    /// The remote address.
    pub peer: fn(&Extensions) -> Option<SocketAddr>,
    /// Returns true if the request arrived over TLS.
    pub is_secure: fn(&Extensions) -> bool,
    /// Returns true for paths that are neither traced nor measured: probes and `/metrics`.
    pub is_quiet: fn(&str) -> bool,
}

/// A tower layer that runs each request in a server span, measures it, and sets `x-trace-id`.
#[derive(Clone, Debug)]
pub struct ServerLayer {
    lookup: Lookup,
    metrics: Arc<HttpMetrics>,
}

impl ServerLayer {
    /// Creates the layer and registers the `http_server_*` metrics. Call it once per registry.
    #[must_use]
    pub fn new(registry: &Registry, lookup: Lookup) -> Self {
        Self { lookup, metrics: Arc::new(HttpMetrics::new(registry)) }
    }

    /// Creates a layer with other accessors that reports to the same metrics.
    #[must_use]
    pub fn with_lookup(&self, lookup: Lookup) -> Self {
        Self { lookup, metrics: Arc::clone(&self.metrics) }
    }

    /// Creates an observer for one route.
    #[must_use]
    pub fn observer(&self) -> Observer {
        let lookup = self.lookup;
        let metrics = Arc::clone(&self.metrics);
        Observer { lookup, metrics, route: OnceLock::new(), keeps_header: false }
    }
}

impl<S> Layer<S> for ServerLayer {
    type Service = ServerTrace<S>;

    fn layer(&self, inner: S) -> ServerTrace<S> {
        ServerTrace { inner, observer: Arc::new(self.observer()) }
    }
}

/// The service of [`ServerLayer`].
#[derive(Clone, Debug)]
pub struct ServerTrace<S> {
    inner: S,
    observer: Arc<Observer>,
}

/// The instrumentation of [`ServerLayer`] for one route, usable without a tower service.
#[derive(Debug)]
pub struct Observer {
    lookup: Lookup,
    metrics: Arc<HttpMetrics>,
    /// The cached metrics of the first request's route, which most requests share.
    route: OnceLock<Arc<Route>>,
    keeps_header: bool,
}

impl<S, B, R> Service<Request<B>> for ServerTrace<S>
where
    S: Service<Request<B>, Response = Response<R>>,
{
    type Response = Response<R>;
    type Error = S::Error;
    type Future = ServerFuture<S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<B>) -> ServerFuture<S::Future> {
        self.observer.observe(request, |request| self.inner.call(request))
    }
}

impl Observer {
    /// Also traces and measures the paths of [`Lookup::is_quiet`]. On a proxied route they belong
    /// to the upstream and are ordinary requests.
    #[must_use]
    pub fn without_quiet_paths(mut self) -> Self {
        self.lookup.is_quiet = |_| false;
        self
    }

    /// Leaves the `x-trace-id` of a response unchanged if it has one, as that of a proxied application
    /// may.
    #[must_use]
    pub fn keeping_trace_id_header(self) -> Self {
        Self { keeps_header: true, ..self }
    }

    /// Calls `handler` with the request, inside its server span.
    pub fn observe<B, F, R, E>(
        &self,
        request: Request<B>,
        handler: impl FnOnce(Request<B>) -> F,
    ) -> ServerFuture<F>
    where
        F: Future<Output = Result<Response<R>, E>>,
    {
        let mut observation = self.start(&request);
        ServerFuture { inner: observation.in_scope(|| handler(request)), observation }
    }

    /// Starts the server span and the measurement of a request.
    pub fn start<B>(&self, request: &Request<B>) -> Observation {
        let Self { lookup, metrics, route: cache, keeps_header } = self;
        if (lookup.is_quiet)(request.uri().path()) {
            return Observation::of_probe(request.headers(), *keeps_header);
        }
        let route = (lookup.route)(request.extensions());
        let span = server_span(request, route, *lookup);
        Observation::new(span, metrics.start(request.method(), route, cache, now()), *keeps_header)
    }

    /// Reports a request that was rejected before it was parsed, so its method and route are unknown.
    /// Returns the context whose trace ID belongs in the response.
    pub fn rejected(
        &self,
        status: StatusCode,
        failure: &Failure,
        peer: Option<SocketAddr>,
    ) -> TraceContext {
        let mut span = Span::new("HTTP".into(), SpanKind::Server, Scope::default()).start();
        if span.is_recorded() {
            span.set("http.request.method", Value::constant("_OTHER"));
            if let Some(peer) = peer {
                span.set("network.peer.address", peer.ip());
                span.set("network.peer.port", peer.port());
            }
            record_response(&mut span, status, Some(failure));
        }
        self.metrics.count_rejected(status.as_u16(), span.context());
        span.context()
    }
}

/// Starts the server span. Its name has the route and never the path, which is unbounded.
fn server_span<B>(request: &Request<B>, route: Option<&str>, lookup: Lookup) -> ActiveSpan {
    let method = known_method(request.method());
    let parent = trace::extract(request.headers());
    let has_caller = parent.context.is_some();
    let mut span = Span::new(span_verb(method).into(), SpanKind::Server, parent);
    if !span.is_recorded() {
        return span.start();
    }
    if has_caller && let Some(fate) = Fate::requested(request.headers()) {
        span = span.fate(fate);
    }
    span = span
        .attr("http.request.method", Value::constant(method))
        .text("url.path", &trace::redact_path(request.uri().path()))
        .attr("network.protocol.version", Value::constant(version(request.version())));
    let scheme = if (lookup.is_secure)(request.extensions()) { "https" } else { "http" };
    span = span.attr("url.scheme", Value::constant(scheme));
    if method == "_OTHER" {
        span = span.attr("http.request.method_original", request.method().as_str());
    }
    if let Some(route) = route {
        span = span.subject(route);
    }
    // Without a proxy, these repeat `client.address` and `client.port`.
    if !trace::is_compact()
        && let Some(peer) = (lookup.peer)(request.extensions())
    {
        span = span.attr("network.peer.address", peer.ip()).attr("network.peer.port", peer.port());
    }
    let text =
        |name| request.headers().get(name).and_then(|value: &HeaderValue| value.to_str().ok());
    // HTTP/2 has the authority in the URI.
    let authority = text(header::HOST).and_then(|host| host.parse::<Authority>().ok());
    if let Some(authority) = request.uri().authority().or(authority.as_ref()) {
        span = span.text("server.address", authority.host().trim_matches(['[', ']']));
        if let Some(port) = authority.port_u16() {
            span = span.attr("server.port", port);
        }
    }
    if let Some(agent) = text(header::USER_AGENT) {
        span = span.text("user_agent.original", agent);
    }
    let span = span.start();
    if let (Some(route), Some(recording)) = (route, span.recording()) {
        recording.set_route(route.into());
    }
    span
}

/// The first word of an HTTP span's name.
fn span_verb(method: &'static str) -> &'static str {
    if method == "_OTHER" { "HTTP" } else { method }
}

/// Replaces the route in the name and attributes of the current request's server span. Use it when
/// the handler knows a more specific route than the router. `route` is called only for a recorded span.
pub fn found_route(method: &http::Method, route: impl FnOnce() -> String) {
    if let Some(recording) = trace::recording() {
        let span = recording.request();
        let route = route();
        span.rename(format!("{} {route}", span_verb(known_method(method))));
        span.set_route(route.into());
    }
}

fn version(version: http::Version) -> &'static str {
    match version {
        http::Version::HTTP_2 => "2",
        http::Version::HTTP_10 => "1.0",
        _ => "1.1",
    }
}

pin_project! {
    /// The future of [`ServerTrace`]. Dropping it before it completes reports status 499.
    #[derive(Debug)]
    pub struct ServerFuture<F> {
        #[pin]
        inner: F,
        observation: Observation,
    }
}

impl<F> ServerFuture<F> {
    /// The trace context of the request.
    #[must_use]
    pub fn context(&self) -> TraceContext {
        self.observation.context()
    }
}

impl<F, R, E> ServerFuture<F>
where
    F: Future<Output = Result<Response<R>, E>>,
{
    /// Like [`Future::poll`], but also returns the server span if it is recorded, so that the caller can
    /// keep it open while the response body is sent.
    pub fn poll_response(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<(F::Output, Option<ActiveSpan>)> {
        let this = self.project();
        let mut outcome = std::task::ready!(this.observation.in_scope(|| this.inner.poll(cx)));
        let span = this.observation.finish(outcome.as_mut().ok());
        Poll::Ready((outcome, span))
    }
}

impl<F, R, E> Future for ServerFuture<F>
where
    F: Future<Output = Result<Response<R>, E>>,
{
    type Output = Result<Response<R>, E>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.poll_response(cx).map(|(outcome, _span)| outcome)
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use tower::{ServiceExt as _, service_fn};

    use super::*;
    use crate::metrics::Format;
    use crate::testing;
    use crate::trace::InSpan as _;

    const LOOKUP: Lookup = Lookup {
        route: |extensions| extensions.get::<&'static str>().copied(),
        peer: |_| None,
        is_secure: |_| false,
        is_quiet: |path| path == "/livez",
    };

    async fn send(registry: &Registry, request: Request<()>, status: u16) -> Response<()> {
        let inner = service_fn(move |_: Request<()>| async move {
            let response = Response::builder().status(status).body(()).unwrap();
            Ok::<_, Infallible>(response)
        });
        ServerLayer::new(registry, LOOKUP).layer(inner).oneshot(request).await.unwrap()
    }

    fn get(path: &str) -> http::request::Builder {
        Request::get(path).extension("/v1/kv/{key}")
    }

    #[tokio::test]
    async fn request_is_recorded_under_route_and_caller_trace() {
        let recorder = testing::record();
        let caller = TraceContext { sampled: true, ..TraceContext::random() };
        let request = get("/v1/kv/color?token=hunter2")
            .header("traceparent", caller.to_string())
            .header("authorization", "Bearer hunter2");
        let registry = Registry::default();
        let response = send(&registry, request.body(()).unwrap(), 503).await;
        assert_eq!(response.headers()["x-trace-id"], caller.trace_id.to_string());

        let spans = recorder.trace(caller.trace_id);
        let [span] = spans.as_slice() else { panic!("{spans:?}") };
        assert_eq!((span.name.as_str(), span.kind), ("GET /v1/kv/{key}", "server"));
        assert_eq!((span.parent, span.failed), (Some(caller.span_id), true));
        assert_eq!(span.attributes["http.response.status_code"], "503");
        assert!(!format!("{span:?}").contains("hunter2"), "{span:?}");

        let text = registry.encode(Format::OpenMetrics);
        let exemplar = format!("# {{trace_id=\"{}\"}}", caller.trace_id);
        assert!(text.contains(&exemplar), "{text}");
        assert!(text.contains(r#"http_route="/v1/kv/{key}""#), "{text}");
    }

    #[tokio::test]
    async fn client_error_does_not_fail_server_span() {
        let recorder = testing::record();
        let caller = TraceContext { sampled: true, ..TraceContext::random() };
        let request = get("/v1/kv/color").header("traceparent", caller.to_string());
        send(&Registry::default(), request.body(()).unwrap(), 404).await;
        assert!(!recorder.trace(caller.trace_id)[0].failed);
    }

    #[tokio::test]
    async fn failed_request_has_problem_code_message_log_event_and_final_route() {
        let recorder = testing::record();
        let caller = TraceContext { sampled: true, ..TraceContext::random() };
        let request = get("/v1/kv/secret-key").header("traceparent", caller.to_string());
        let request = request.header("host", "[::1]:2379").body(()).unwrap();
        let inner = service_fn(|_: Request<()>| async {
            tracing::warn!("disk is full");
            let child = Span::internal("child").start();
            async { found_route(&http::Method::GET, || "/exact".to_owned()) }.in_span(&child).await;
            let failure = Failure::new("no-leader", "the cluster has no leader");
            Ok::<_, Infallible>(
                Response::builder().status(503).extension(failure).body(()).unwrap(),
            )
        });
        let layer = ServerLayer::new(&Registry::default(), LOOKUP);
        layer.layer(inner).oneshot(request).await.unwrap();

        let spans = recorder.trace(caller.trace_id);
        let [child, server] = spans.as_slice() else { panic!("{spans:?}") };
        assert_eq!((child.name.as_str(), server.name.as_str()), ("child", "GET /exact"));
        assert_eq!(server.events, ["disk is full"]);
        for (key, value) in [
            ("otel.status_description", "no-leader: the cluster has no leader"),
            ("quartet.problem.code", "no-leader"),
            ("error.type", "503"),
            ("http.route", "/exact"),
            ("url.path", "/v1/kv/REDACTED"),
            ("server.address", "::1"),
            ("server.port", "2379"),
        ] {
            assert_eq!(server.attributes[key], value, "{key}");
        }
    }

    #[tokio::test]
    async fn unmatched_paths_share_one_series() {
        let registry = Registry::default();
        for i in 0..1000 {
            let request = Request::get(format!("/random/{i}")).body(()).unwrap();
            send_on(&registry, request).await;
        }
        let text = registry.encode(Format::OpenMetrics);
        let series = text.lines().filter(|line| line.contains("_duration_seconds_count"));
        assert_eq!(series.count(), 1, "{text}");
    }

    async fn send_on(registry: &Registry, request: Request<()>) {
        // A second layer would register the metrics again.
        static LAYER: OnceLock<ServerLayer> = OnceLock::new();
        let inner = service_fn(|_: Request<()>| async { Ok::<_, Infallible>(Response::new(())) });
        let layer = LAYER.get_or_init(|| ServerLayer::new(registry, LOOKUP));
        layer.layer(inner).oneshot(request).await.unwrap();
    }

    #[tokio::test]
    async fn probes_are_neither_traced_nor_counted_but_have_trace_id() {
        let registry = Registry::default();
        let response = send(&registry, Request::get("/livez").body(()).unwrap(), 200).await;
        assert_eq!(response.headers()["x-trace-id"].len(), 32);
        assert!(!registry.encode(Format::OpenMetrics).contains("_count"));
    }
}
