//! The server's lifecycle: binding the listeners, starting the service, and graceful shutdown.

mod file_reload;
pub(crate) mod registration;

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use client::TlsConfig;
use client::etcd::{ClusterIdentity, Registration};
use futures_util::future::BoxFuture;
use telemetry::ServerLayer;
use telemetry::metrics::Registry;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use utoipa::openapi::OpenApi;

use crate::auth::Authenticator;
use crate::budget::Budget;
use crate::clock::Clock;
use crate::config::{PeerTls, ServiceInfo};
use crate::context::{Context, Members, PeerGate, Service};
use crate::error_formats::ErrorFormats;
use crate::fast_path::FastPath;
use crate::health::{Check, Health};
use crate::layers::{self, FastPathService, LOOKUP, Middleware, RejectionReporter};
use crate::limit_overrides::LimitOverrides;
use crate::listen::routes::Routes;
use crate::listen::{self, App, Ready, ServerTls, Shutdown};
use crate::problem::Problem;
use crate::start_error::StartError;
use crate::system_routes::SystemRoutes;

/// Time for background tasks to flush after `stop`. Each has at most one batch left.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// The two listening sockets. They are bound first, so that a port in use fails startup early.
#[derive(Debug)]
pub(crate) struct Sockets {
    public: TcpListener,
    /// A bind error matters only if the service has peers.
    peer: Result<TcpListener, StartError>,
}

pub(crate) struct Server {
    pub(crate) context: Context<ServiceInfo>,
    /// Resolves with the cause of a fatal error.
    pub(crate) failed: BoxFuture<'static, String>,
    accepting: Check,
    shutdown: Shutdown,
    pub(crate) has_peer_listener: bool,
    _registration: Option<Registration>,
}

impl Sockets {
    pub(crate) async fn bind(
        listen: SocketAddr,
        peer_listen: SocketAddr,
    ) -> Result<Self, StartError> {
        Ok(Self {
            public: bind("listen", listen).await?,
            peer: bind("peer_listen", peer_listen).await,
        })
    }
}

async fn bind(key: &str, address: SocketAddr) -> Result<TcpListener, StartError> {
    TcpListener::bind(address).await.map_err(|error| cannot_listen(key, address, error))
}

pub(crate) fn cannot_listen(key: &str, address: SocketAddr, error: std::io::Error) -> StartError {
    StartError::with_source(format!("cannot listen on {address}; choose another `{key}`"), error)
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
    let budget = Budget::new(config.extensions.limits.max_buffered_bytes, &metrics);
    let (gate, mut opened) = PeerGate::new(config.extensions.clone(), budget);
    let context = context(config, &sockets, clock, metrics, gate)?;
    let started = context.health.check("started", "the service is starting");
    let accepting = context.health.check("accepting", "the service is starting");
    let shutdown = Shutdown::default();
    // Both listeners share the layer, because a metric can be registered only once.
    let layer = ServerLayer::new(&context.metrics, LOOKUP);
    let builder = AppBuilder::new(&context, &shutdown, authenticator(&context)?, layer.clone());
    let public = builder.app();
    let tls = client_tls(&context)?;
    let peer_tls = peer_tls(&context)?;
    let settings = builder.listen_settings(tls);
    listen::spawn(&context.tasks, sockets.public, public.clone(), settings, shutdown.clone());

    let mut peer_socket = Some(sockets.peer);
    let serve_peers = |router, socket: Result<TcpListener, StartError>| {
        let builder = AppBuilder::new(&context, &shutdown, None, layer.clone()).for_peers();
        let app = builder.app();
        let _ = app.ready.set(builder.ready(router, None, &OpenApi::default()));
        let settings = builder.listen_settings(peer_tls.clone());
        listen::spawn(&context.tasks, socket?, app, settings, shutdown.clone());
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
    // The service may have opened the peer gate and finished starting in the same poll.
    if let Ok(router) = opened.try_recv()
        && let Some(socket) = peer_socket.take()
    {
        serve_peers(router, socket)?;
    }
    let _ = public.ready.set(builder.ready(service.public, service.front, &service.openapi));
    if let Some(router) = service.peer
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

/// Loads the certificate of the client listener and reloads it when it changes.
fn client_tls(context: &Context<ServiceInfo>) -> Result<Option<Arc<ServerTls>>, StartError> {
    let tls = ServerTls::open(&context.config.base.tls).map_err(StartError::from_error)?;
    if let Some(tls) = tls.clone() {
        file_reload::spawn(context, "TLS certificate", move || {
            tls.reload().map_err(StartError::from_error)
        });
    }
    Ok(tls)
}

/// Loads and reloads the peer certificate, which serves both incoming and outgoing mTLS.
fn peer_tls(context: &Context<ServiceInfo>) -> Result<Option<Arc<ServerTls>>, StartError> {
    let tls = ServerTls::open_for_peers(&context.config.base.peer_tls, context.members.clone());
    let tls = tls.map_err(StartError::from_error)?;
    if let Some(tls) = tls.clone() {
        let (trust, config) = (Arc::clone(&context.peer_trust), Arc::clone(&context.config));
        file_reload::spawn(context, "peer TLS certificate", move || {
            let has_changed = tls.reload().map_err(StartError::from_error)?;
            if has_changed {
                let reloaded = trust.renew(config.base.peer_tls.files());
                reloaded.map_err(StartError::from_error)?;
            }
            Ok(has_changed)
        });
    }
    Ok(tls)
}

/// Loads the tokens file, if one is configured, and reloads it when it changes.
fn authenticator(context: &Context<ServiceInfo>) -> Result<Option<Arc<Authenticator>>, StartError> {
    let ServiceInfo { auth, rules, .. } = &*context.config;
    let authenticator = Authenticator::open(&auth.tokens_file, rules, context.clock.clone());
    let authenticator = authenticator.map_err(StartError::from_error)?;
    if let Some(authenticator) = authenticator.clone() {
        file_reload::spawn(context, "tokens file", move || {
            authenticator.tokens.reload().map_err(StartError::from_error)
        });
    }
    Ok(authenticator)
}

/// TLS client settings for calls to other nodes: to their client listener, and to their peer listener.
pub(crate) fn trust(peer_tls: &PeerTls) -> Result<(TlsConfig, TlsConfig), StartError> {
    if !peer_tls.is_on() {
        return Ok(Default::default());
    }
    let failed = |error| StartError::with_source("peer_tls", error);
    Ok((
        TlsConfig::with_file(peer_tls.files().authorities).map_err(failed)?,
        TlsConfig::mutual(peer_tls.files()).map_err(failed)?,
    ))
}

fn context(
    config: ServiceInfo,
    sockets: &Sockets,
    clock: Clock,
    metrics: Registry,
    peers: PeerGate,
) -> Result<Context<ServiceInfo>, StartError> {
    let address = |socket: &TcpListener| {
        let failed = |error| StartError::with_source("cannot get the address of a listener", error);
        socket.local_addr().map_err(failed)
    };
    let peer_tls = &config.base.peer_tls;
    let (trust, peer_trust) = trust(peer_tls)?;
    Ok(Context {
        trust: Arc::new(trust),
        peer_trust: Arc::new(peer_trust),
        members: Members::with(&peer_tls.also),
        node: config.base.node.clone(),

        listen: address(&sockets.public)?,
        peer_listen: match &sockets.peer {
            Ok(socket) => address(socket)?,
            Err(_in_use) => config.base.peer_listen,
        },
        config: Arc::new(config),
        clock,
        tasks: TaskTracker::new(),
        draining: CancellationToken::new(),
        stop: CancellationToken::new(),
        health: Health::default(),
        metrics,
        faces: ErrorFormats::default(),
        bounds: LimitOverrides::default(),
        peers,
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

    /// Builds the app for the startup phase, which serves the system routes and 503 for all others.
    fn app(&self) -> Arc<App> {
        let unavailable = || async {
            let detail = "the service is starting; retry shortly";
            Problem::new(api::problem::Code::Unavailable, detail)
                .with_header(http::HeaderName::from_static(client::http::NODE_STATE), "starting")
        };
        let router = Router::new()
            .route("/", axum::routing::any(unavailable))
            .route("/{*path}", axum::routing::any(unavailable));
        Arc::new(App { starting: self.routes(router, &OpenApi::default()), ready: OnceLock::new() })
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
