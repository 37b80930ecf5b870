//! The server's lifecycle: binding the listeners, starting the service, and graceful shutdown.

mod credentials;
mod file_reload;
pub(crate) mod registration;
mod sockets;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use client::etcd::{ClusterIdentity, Registration};
use futures_util::future::BoxFuture;
use telemetry::ServerLayer;
use telemetry::metrics::Registry;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use utoipa::openapi::OpenApi;

use crate::auth::Authenticator;
use crate::budget::Budget;
use crate::clock::Clock;
use crate::config::{Purpose, ServiceInfo};
use crate::context::{Context, Facilities, Listeners, Members, PeerGate, Service};
use crate::error_formats::ErrorFormats;
use crate::fast_path::FastPath;
use crate::health::{Check, Health};
use crate::layers::{self, FastPathService, LOOKUP, Middleware, RejectionReporter};
use crate::limit_overrides::LimitOverrides;
use crate::listen::routes::Routes;
use crate::listen::{self, App, Ready, ServerTls, Shutdown};
use crate::options::Operations;
use crate::problem::Problem;
use crate::progress::Progress;
use crate::start_error::StartError;
use crate::system_routes::SystemRoutes;
pub(crate) use credentials::ClientTls;
use sockets::Socket;
pub(crate) use sockets::{Sockets, cannot_listen};

/// Time for background tasks to flush after `stop`. Each has at most one batch left.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Server {
    pub(crate) context: Context<ServiceInfo>,
    /// Resolves with the cause of a fatal error.
    pub(crate) failed: BoxFuture<'static, String>,
    accepting: Check,
    shutdown: Shutdown,
    pub(crate) has_peer_listener: bool,
    _registration: Option<Registration>,
}

/// Starts the server. It serves probes immediately, and the service's routes once `start` returns.
pub(crate) async fn start<F, Fut>(
    config: ServiceInfo,
    sockets: Sockets,
    clock: Clock,
    metrics: Registry,
    start: F,
) -> Result<Server, StartError>
where
    F: FnOnce(Context<ServiceInfo>) -> Fut,
    Fut: Future<Output = Result<Service, StartError>>,
{
    telemetry::register_client_metrics(&metrics);
    let (peer_router, mut opened) = mpsc::channel(1);
    let context = context(config, &sockets, clock, metrics, peer_router)?;
    let started = context.health.check("started", "the service is starting");
    let accepting = context.health.check("accepting", "the service is starting");
    let shutdown = Shutdown::default();
    // All listeners share the layer, because a metric can be registered only once.
    let layer = ServerLayer::new(&context.metrics, LOOKUP);
    let authenticator = credentials::authenticator(&context)?;
    let builder = AppBuilder::new(&context, &shutdown, authenticator, layer.clone());
    let (tls, peer_tls) = (credentials::server_tls(&context)?, credentials::peer_tls(&context)?);
    credentials::reload_coordinator_certificate(&context);
    let (public, mut named) = (builder.app(), BTreeMap::new());
    for Socket { endpoint, listener } in sockets.public {
        let app = match endpoint.purpose {
            Purpose::Named(name) => named
                .entry(name)
                .or_insert_with(|| builder.for_listener(context.listeners(), name).named_app()),
            _ => &public,
        };
        let settings = builder.listen_settings(tls.clone().filter(|_| endpoint.is_tls));
        let app = Arc::clone(app);
        listen::spawn(&context.tasks, listener, endpoint.purpose, app, settings, shutdown.clone());
    }

    let mut peer_socket = Some(sockets.peer);
    let serve_peers = |router, sockets: Result<Vec<Socket>, StartError>| {
        let builder = AppBuilder::new(&context, &shutdown, None, layer.clone()).for_peers();
        let app = builder.app();
        let _ = app.ready.set(builder.ready(router, None, &OpenApi::default()));
        for Socket { listener, .. } in sockets? {
            let settings = builder.listen_settings(peer_tls.clone());
            let (app, shutdown) = (Arc::clone(&app), shutdown.clone());
            listen::spawn(&context.tasks, listener, Purpose::Peers, app, settings, shutdown);
        }
        Ok::<(), StartError>(())
    };
    let starting = start(context.clone());
    tokio::pin!(starting);
    let service = loop {
        let outcome = tokio::select! {
            outcome = &mut starting => outcome.map(Some),
            Some(router) = opened.recv(), if peer_socket.is_some() => {
                let socket = peer_socket.take().expect("the select guard checked it");
                serve_peers(router, socket).map(|()| None)
            }
        };
        if let Some(service) = outcome.inspect_err(|_| shutdown.graceful.cancel())? {
            break service;
        }
    };
    if let Some(prefixes) = context.checked_prefixes() {
        let _ = builder.middleware.operations.set(Operations::new(&service.openapi, prefixes));
    }
    let _ = public.ready.set(builder.ready(service.public, service.front, &service.openapi));
    builder.finish_named_apps(context.listeners(), named);
    // The service may have opened the peer gate and finished starting in the same poll.
    if let Some(router) = opened.try_recv().ok().or(service.peer)
        && let Some(socket) = peer_socket.take()
    {
        serve_peers(router, socket)?;
    }
    let has_peer_listener = peer_socket.is_none();
    started.pass();
    accepting.pass();
    let registration = registration::register(&context)?;
    Ok(Server {
        context,
        failed: service.failed,
        accepting,
        shutdown,
        has_peer_listener,
        _registration: registration,
    })
}

fn context(
    config: ServiceInfo,
    sockets: &Sockets,
    clock: Clock,
    metrics: Registry,
    peer_router: mpsc::Sender<Router>,
) -> Result<Context<ServiceInfo>, StartError> {
    let (tls, endpoints) = (ClientTls::load(&config)?, sockets.endpoints());
    let bound = |purpose| endpoints.iter().find(|it| it.purpose == purpose).map(|it| it.address);
    let listen = bound(Purpose::Clients).unwrap_or(config.base.listen);
    let peer_listen = bound(Purpose::Peers).unwrap_or(config.base.peer_listen);
    let (health, draining) = (Health::default(), CancellationToken::new());
    let facilities = Facilities {
        progress: Progress::new(health.clone(), &metrics, draining.clone()),
        extensions: config.extensions.clone(),
        budget: Budget::new(config.base.limits.max_buffered_bytes, &metrics),
        listeners: Listeners::new(endpoints),
        coordinator_trust: tls.coordinator,
        checked_prefixes: OnceLock::new(),
    };
    Ok(Context {
        trust: tls.nodes,
        peer_trust: tls.peers,
        members: Members::with(&config.base.peer_tls.also),
        node: config.base.node.clone(),
        listen,
        peer_listen,
        config: Arc::new(config),
        clock,
        tasks: TaskTracker::new(),
        draining,
        stop: CancellationToken::new(),
        health,
        metrics,
        faces: ErrorFormats::default(),
        bounds: LimitOverrides::default(),
        peers: PeerGate::new(peer_router, facilities),
    })
}

/// Builds the routers of one listener, with their middleware.
struct AppBuilder {
    system_routes: SystemRoutes,
    middleware: Arc<Middleware>,
    layer: ServerLayer,
}

impl AppBuilder {
    fn new(
        context: &Context<ServiceInfo>,
        shutdown: &Shutdown,
        authenticator: Option<Arc<Authenticator>>,
        layer: ServerLayer,
    ) -> Self {
        let middleware = Middleware::new(context, Arc::clone(&shutdown.closing), authenticator);
        Self {
            system_routes: SystemRoutes {
                service: context.config.service,
                node: context.node.as_str().into(),
                health: context.health.clone(),
                metrics: context.metrics.clone(),
                identity: (context.config.is_stateful)
                    .then(|| Arc::new(ClusterIdentity::from_meta(&context.config.meta))),
                cluster_id: context.members.cluster_id(),
            },
            middleware: Arc::new(middleware),
            layer,
        }
    }

    fn listen_settings(&self, tls: Option<Arc<ServerTls>>) -> listen::Settings {
        let Middleware { node, limits, clock, access_log, .. } = &*self.middleware;
        let observer = Arc::new(self.layer.observer());
        listen::Settings {
            limits: limits.clone(),
            node: node.clone(),
            clock: clock.clone(),
            tls,
            reporter: RejectionReporter { observer, access_log: Arc::clone(access_log) },
        }
    }

    fn for_peers(self) -> Self {
        Self { middleware: Arc::new(self.middleware.for_peers()), ..self }
    }

    /// Derives the builder of the additional listener `name`, which shares all limits.
    fn for_listener(&self, listeners: &Listeners, name: &'static str) -> Self {
        let conventions = listeners.conventions(name);
        Self {
            system_routes: self.system_routes.clone(),
            middleware: Arc::new(self.middleware.with_conventions(conventions)),
            layer: self.layer.clone(),
        }
    }

    /// Builds the app for the startup phase, which serves the system routes and 503 for all others.
    fn app(&self) -> Arc<App> {
        let starting = self.routes(unavailable(), &OpenApi::default());
        Arc::new(App { starting, ready: OnceLock::new() })
    }

    /// Like [`Self::app`], for an additional listener.
    fn named_app(&self) -> Arc<App> {
        Arc::new(App { starting: self.named_routes(unavailable()), ready: OnceLock::new() })
    }

    /// Gives the additional listeners the routes that the service has set for them.
    fn finish_named_apps(&self, listeners: &Listeners, apps: BTreeMap<&'static str, Arc<App>>) {
        for (name, app) in apps {
            let routes =
                self.for_listener(listeners, name).named_routes(listeners.take_router(name));
            let _ = app.ready.set(Ready { routes, fast_path: None });
        }
    }

    /// Adds the probes, the metrics and the middleware to the router of an additional listener.
    fn named_routes(&self, router: Router) -> Routes {
        let router = router.merge(self.system_routes.clone().monitoring_router());
        let router = layers::wrap(router, Arc::clone(&self.middleware), self.layer.clone());
        Routes::new(router, None, self.middleware.error_formats.clone())
    }

    fn ready(&self, router: Router, fast_path: Option<FastPath>, openapi: &OpenApi) -> Ready {
        let routes = self.routes(router, openapi);
        let fast_path = fast_path.map(|fast_path| {
            FastPathService::new(fast_path, Arc::clone(&self.middleware), &self.layer)
        });
        Ready { routes, fast_path }
    }

    /// Adds the shared routes and the middleware to a service's router.
    fn routes(&self, router: Router, openapi: &OpenApi) -> Routes {
        let router = router.merge(self.system_routes.clone().router(openapi));
        let router = layers::wrap(router, Arc::clone(&self.middleware), self.layer.clone());
        // The index is public, whatever the service's rules require for other methods on `/`.
        let wrap = |index| {
            layers::wrap(index, Arc::new(self.middleware.unauthenticated()), self.layer.clone())
        };
        let index = self.system_routes.clone().index_router(openapi).map(wrap);
        Routes::new(router, index, self.middleware.error_formats.clone())
    }
}

/// Returns a router that responds to every request with 503, for the startup phase.
fn unavailable() -> Router {
    let unavailable = || async {
        let detail = "the service is starting; retry shortly";
        Problem::new(api::problem::Code::Unavailable, detail)
            .with_header(http::HeaderName::from_static(client::http::NODE_STATE), "starting")
    };
    Router::new()
        .route("/", axum::routing::any(unavailable))
        .route("/{*path}", axum::routing::any(unavailable))
}

impl Server {
    /// Closes the listeners and ends long polls and SSE streams.
    fn start_draining(&self) {
        self.shutdown.graceful.cancel();
        self.shutdown.closing.store(true, Ordering::Relaxed);
        self.context.draining.cancel();
        self.shutdown.connections.close();
    }

    /// Shuts down gracefully, within the drain timeout.
    ///
    /// Readiness fails first, so that load balancers stop sending requests. Then the listeners
    /// close and long polls and SSE streams end. Requests in flight finish, and background tasks
    /// flush.
    pub(crate) async fn drain(self) {
        let drain = self.context.config.base.drain.clone();
        self.accepting.fail("the node is shutting down");
        tokio::time::sleep(Duration::from_millis(drain.delay_ms)).await;
        self.start_draining();
        let timeout = Duration::from_secs(drain.timeout_seconds);
        if tokio::time::timeout(timeout, self.shutdown.connections.wait()).await.is_err() {
            let remaining = self.shutdown.connections.len();
            tracing::warn!(connections = remaining, "drain timeout expired; closing connections");
        }
        self.stop().await;
    }

    /// Closes all connections immediately and waits for background tasks to flush.
    pub(crate) async fn stop(self) {
        self.start_draining();
        self.shutdown.abort.cancel();
        self.context.stop.cancel();
        self.context.tasks.close();
        // Requests keep the service's resources, such as its WAL, open until their connections
        // close.
        let ended = async {
            self.shutdown.connections.wait().await;
            self.context.tasks.wait().await;
        };
        if tokio::time::timeout(FLUSH_TIMEOUT, ended).await.is_err() {
            tracing::warn!(
                tasks = self.context.tasks.len(),
                "background tasks did not stop in time"
            );
        }
    }
}
