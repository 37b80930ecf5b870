//! A started server: sockets, service, layers; and the order in which it ends.

pub(crate) mod file_reload;
pub(crate) mod registration;

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use client::Trust;
use client::etcd::{ClusterIdentity, Registration};
use futures_util::future::BoxFuture;
use telemetry::ServerLayer;
use telemetry::metrics::Registry;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use utoipa::openapi::OpenApi;

use crate::auth::Guard;
use crate::browser;
use crate::budget::Budget;
use crate::clock::Clock;
use crate::config::{Base, PeerTls, ServiceInfo};
use crate::context::{Context, Members, PeerGate, Service, StartError};
use crate::error_formats::Faces;
use crate::fast_path::Front;
use crate::health::{Check, Health};
use crate::layers::{self, Edge, Fronted, LOOKUP, RejectionReporter};
use crate::limit_overrides::Bounds;
use crate::listen::routes::Routes;
use crate::listen::{self, App, Ending, Identity, Ready};
use crate::problem::Problem;
use crate::server::registration;
use crate::system_routes::Operations;

/// How long owner tasks may take to flush after `stop`. They only have to finish one batch.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// The two listeners, bound before anything else happens: a port in use is noticed first.
#[derive(Debug)]
pub(crate) struct Sockets {
    public: TcpListener,
    /// A service without peers does not care whether its peer port is taken.
    peer: Result<TcpListener, StartError>,
}

/// A server that answers.
pub(crate) struct Server {
    pub(crate) context: Context<ServiceInfo>,
    /// Resolves when the process must not go on.
    pub(crate) failed: BoxFuture<'static, String>,
    accepting: Check,
    ending: Ending,
    public_only: bool,
    /// Ends with the drain.
    _registration: Option<Registration>,
}

impl Sockets {
    /// Binds both addresses, or says which one is taken.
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

/// Accepts at once, answering probes; serves once `start` has returned.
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
    let (gate, mut opened) = PeerGate::new();
    let context = context(config, &sockets, clock, metrics, gate)?;
    let started = context.health.check("started", "the service is starting");
    let accepting = context.health.check("accepting", "the service is starting");
    let ending = Ending::default();
    // One for both listeners: a metric has one name.
    let layer = ServerLayer::new(&context.metrics, LOOKUP);
    let house = House::new(&context, &ending, (guard(&context)?, layer.clone()));
    let public = house.app();
    let identity = identity(&context)?;
    let peer_identity = peer_identity(&context)?;
    let secured = house.listen_settings(identity);
    listen::spawn(&context.tasks, sockets.public, public.clone(), secured, ending.clone());

    let mut peer_socket = Some(sockets.peer);
    let serve_peers = |router, socket: Result<TcpListener, StartError>| {
        let house = House::new(&context, &ending, (None, layer.clone())).for_peers();
        let app = house.app();
        let _ = app.ready.set(house.ready(router, None, &OpenApi::default()));
        let secured = house.listen_settings(peer_identity.clone());
        listen::spawn(&context.tasks, socket?, app, secured, ending.clone());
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
        if let Some(service) = outcome.inspect_err(|_| ending.refuse.cancel())? {
            break service;
        }
    };
    // It may have let peers in and started in one go.
    if let Ok(router) = opened.try_recv()
        && let Some(socket) = peer_socket.take()
    {
        serve_peers(router, socket)?;
    }
    let _ = public.ready.set(house.ready(service.public, service.front, &service.openapi));
    if let Some(router) = service.peer
        && let Some(socket) = peer_socket.take()
    {
        serve_peers(router, socket)?;
    }
    let public_only = peer_socket.is_some();
    started.pass();
    accepting.pass();
    let registration = registration::register(&context)?;
    Ok(Server {
        context,
        failed: service.failed,
        accepting,
        ending,
        public_only,
        _registration: registration,
    })
}

/// Who this node is to those who ask over TLS, also when that changes.
fn identity(context: &Context<ServiceInfo>) -> Result<Option<Arc<Identity>>, StartError> {
    let identity = Identity::open(&context.config.base.tls).map_err(StartError::from_error)?;
    if let Some(identity) = identity.clone() {
        context.follow("TLS certificate", move || identity.look().map_err(StartError::from_error));
    }
    Ok(identity)
}

/// The same for peers, and what it shows when it connects to them.
fn peer_identity(context: &Context<ServiceInfo>) -> Result<Option<Arc<Identity>>, StartError> {
    let identity = Identity::among_peers(&context.config.base.peer_tls, context.members.clone());
    let identity = identity.map_err(StartError::from_error)?;
    if let Some(identity) = identity.clone() {
        let (trust, config) = (Arc::clone(&context.peer_trust), Arc::clone(&context.config));
        context.follow("peer TLS certificate", move || {
            let is_new = identity.look().map_err(StartError::from_error)?;
            if is_new {
                let renewed = trust.renew(config.base.peer_tls.files());
                renewed.map_err(StartError::from_error)?;
            }
            Ok(is_new)
        });
    }
    Ok(identity)
}

/// Who asks callers who they are, if anybody; also when the tokens change.
fn guard(context: &Context<ServiceInfo>) -> Result<Option<Arc<Guard>>, StartError> {
    let guard = Guard::open(&context.config.auth, context.config.rules, context.clock.clone());
    let guard = guard.map_err(StartError::from_error)?;
    if let Some(guard) = guard.clone() {
        context.follow("tokens file", move || guard.tokens.look().map_err(StartError::from_error));
    }
    Ok(guard)
}

/// TLS client settings for calls to other nodes: to their client listener, and to their peer listener.
pub(crate) fn trust(peer_tls: &PeerTls) -> Result<(Trust, Trust), StartError> {
    if !peer_tls.is_on() {
        return Ok(Default::default());
    }
    let failed = |error| StartError::with_source("peer_tls", error);
    Ok((
        Trust::with_file(peer_tls.files().authorities).map_err(failed)?,
        Trust::mutual(peer_tls.files()).map_err(failed)?,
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
        budget: Budget::new(config.base.limits.max_buffered_bytes, &metrics),
        listen: address(&sockets.public)?,
        peer_listen: match &sockets.peer {
            Ok(socket) => address(socket)?,
            Err(_taken) => config.base.peer_listen,
        },
        config: Arc::new(config),
        clock,
        tasks: TaskTracker::new(),
        draining: CancellationToken::new(),
        stop: CancellationToken::new(),
        health: Health::default(),
        metrics,
        faces: Faces::default(),
        bounds: Bounds::default(),
        peers,
    })
}

/// Builds the routers of one server, with the layers around them.
struct House {
    operations: Operations,
    edge: Arc<Edge>,
    layer: ServerLayer,
}

impl House {
    fn new(
        context: &Context<ServiceInfo>,
        ending: &Ending,
        (guard, layer): (Option<Arc<Guard>>, ServerLayer),
    ) -> Self {
        let Base { node, limits, .. } = &context.config.base;
        let (clock, closing) = (context.clock.clone(), Arc::clone(&ending.closing));
        Self {
            operations: Operations {
                service: context.config.service,
                node: node.as_str().into(),
                health: context.health.clone(),
                metrics: context.metrics.clone(),
                identity: (context.config.is_stateful)
                    .then(|| Arc::new(ClusterIdentity::from_meta(&context.config.meta))),
                cluster_id: context.members.cluster_id(),
            },
            edge: Arc::new(
                Edge::new(node, limits.clone(), clock, closing, context.budget.clone())
                    .with(&context.faces, &context.bounds)
                    .with_browser_guard(browser::Guard::new(&context.config))
                    .guarded(guard),
            ),
            layer,
        }
    }

    fn listen_settings(&self, identity: Option<Arc<Identity>>) -> listen::Settings {
        let Edge { node, limits, clock, access_log, .. } = &*self.edge;
        let observer = Arc::new(self.layer.observer());
        listen::Settings {
            limits: limits.clone(),
            node: node.clone(),
            clock: clock.clone(),
            identity,
            reporter: RejectionReporter { observer, access_log: Arc::clone(access_log) },
        }
    }

    fn for_peers(self) -> Self {
        Self { edge: Arc::new(self.edge.for_peers()), ..self }
    }

    /// What is served before the service has started: probes, and 503 for all else.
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

    fn ready(&self, router: Router, front: Option<Front>, openapi: &OpenApi) -> Ready {
        let routes = self.routes(router, openapi);
        let front = front.map(|front| Fronted::new(front, Arc::clone(&self.edge), &self.layer));
        Ready { routes, front }
    }

    /// Adds the shared routes and the middleware to a service's router.
    fn routes(&self, router: Router, openapi: &OpenApi) -> Routes {
        let router = router.merge(self.operations.clone().router(openapi));
        let router = layers::wrap(router, Arc::clone(&self.edge), self.layer.clone());
        // The index is public, whatever the service's rules require for other methods on `/`.
        let wrap = |index| layers::wrap(index, Arc::new(self.edge.unguarded()), self.layer.clone());
        let index = self.operations.clone().index_router(openapi).map(wrap);
        Routes::new(router, index, self.edge.faces.clone())
    }
}

impl Server {
    /// Whether only the public listener is used.
    pub(crate) fn public_only(&self) -> bool {
        self.public_only
    }

    /// Ends without losing a request, within bounds.
    ///
    /// Readiness fails first, so that balancers look elsewhere; then nothing new is accepted and
    /// long polls and event streams end; then requests in progress finish; then owners flush.
    pub(crate) async fn drain(self) {
        let drain = self.context.config.base.drain.clone();
        self.accepting.fail("the node is shutting down");
        tokio::time::sleep(Duration::from_millis(drain.delay_ms)).await;
        self.ending.refuse.cancel();
        self.ending.closing.store(true, Ordering::Relaxed);
        self.context.draining.cancel();
        self.ending.connections.close();
        let timeout = Duration::from_secs(drain.timeout_seconds);
        if tokio::time::timeout(timeout, self.ending.connections.wait()).await.is_err() {
            let left = self.ending.connections.len();
            tracing::warn!(connections = left, "drain timeout expired; closing connections");
        }
        self.stop().await;
    }

    /// Ends now: connections are cut, owners flush.
    pub(crate) async fn stop(self) {
        self.ending.refuse.cancel();
        self.ending.closing.store(true, Ordering::Relaxed);
        self.context.draining.cancel();
        self.ending.abort.cancel();
        self.context.stop.cancel();
        self.context.tasks.close();
        self.ending.connections.close();
        // Requests hold what the service has open, such as its log, until their connections are gone.
        let ended = async {
            self.ending.connections.wait().await;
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
