//! The server's lifecycle: binding the listeners, starting the service, and graceful shutdown.

mod apps;
mod credentials;
mod node_tasks;
pub(crate) mod registration;
mod shutdown_hooks;
mod sockets;

use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use client::etcd::Registration;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use runtime::Owner;
use telemetry::ServerLayer;
use telemetry::metrics::Registry;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::budget::Budget;
use crate::clock::Clock;
use crate::config::{Purpose, ServiceInfo};
use crate::context::{Context, Facilities, Listeners, Members, PeerGate, Service};
use crate::drain_period::DrainPeriod;
use crate::error_formats::ErrorFormats;
use crate::health::{Check, Health};
use crate::layers::LOOKUP;
use crate::limit_overrides::LimitOverrides;
use crate::listen::ProxyProtocol;
use crate::options::Operations;
use crate::progress::Progress;
use crate::rate_limit::RateLimits;
use crate::start_error::StartError;
use apps::AppBuilder;
pub(crate) use credentials::ClientTls;
use node_tasks::NodeTasks;
use sockets::Socket;
pub(crate) use sockets::{Sockets, cannot_listen};

/// Time for a proxy to end the calls that outlast the drain.
const ENDING_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) struct Server {
    pub(crate) context: Context<ServiceInfo>,
    /// Resolves with the cause of a fatal error, or with the panic of an essential task.
    pub(crate) failed: BoxFuture<'static, String>,
    accepting: Check,
    tasks: NodeTasks,
    pub(crate) has_peer_listener: bool,
    _registration: Option<Registration>,
}

/// Starts the server. It serves probes immediately, and the service's routes once `start` returns.
///
/// A panic fails the start, and a failed start stops the tasks that it has started. `stop_timeout`
/// limits the wait for the tasks, here and in [`Server::stop`].
pub(crate) async fn start<F, Fut>(
    config: ServiceInfo,
    sockets: Sockets,
    clock: Clock,
    metrics: Registry,
    stop_timeout: Duration,
    start: F,
) -> Result<Server, StartError>
where
    F: FnOnce(Context<ServiceInfo>) -> Fut,
    Fut: Future<Output = Result<Service, StartError>>,
{
    telemetry::register_client_metrics(&metrics);
    let (peer_router, opened) = mpsc::channel(1);
    let context = context(config, &sockets, clock, metrics, peer_router)?;
    let tasks = NodeTasks::new(&context, stop_timeout);
    // Boxed, or the future of every caller would contain that of the service's start function.
    let starting = Box::pin(start_service(context, tasks.clone(), sockets, opened, start));
    let outcome = tokio::select! {
        biased;
        reason = tasks.owner.failed() => Err(StartError::new(reason)),
        outcome = tasks.owner.scope(AssertUnwindSafe(starting).catch_unwind()) => {
            outcome.unwrap_or_else(|panic| Err(startup_panic(panic.as_ref())))
        }
    };
    if outcome.is_err() {
        tasks.stop(Box::new(())).await;
    }
    outcome
}

fn startup_panic(panic: &(dyn Any + Send)) -> StartError {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let message = text.or_else(|| panic.downcast_ref().copied()).unwrap_or("no message");
    StartError::new(format!("the startup panicked: {message}"))
}

/// Starts the listeners and the service. `opened` receives the router of the [`PeerGate`].
async fn start_service<F, Fut>(
    context: Context<ServiceInfo>,
    tasks: NodeTasks,
    sockets: Sockets,
    mut opened: mpsc::Receiver<Router>,
    start: F,
) -> Result<Server, StartError>
where
    F: FnOnce(Context<ServiceInfo>) -> Fut,
    Fut: Future<Output = Result<Service, StartError>>,
{
    let started = context.health.check("started", "the service is starting");
    let accepting = context.health.check("accepting", "the service is starting");
    let shutdown = tasks.listeners.clone();
    // All listeners share the layer, because a metric can be registered only once.
    let layer = ServerLayer::new(&context.metrics, LOOKUP);
    let authenticator = credentials::authenticator(&context)?;
    credentials::load_rate_limits(&context)?;
    let builder = AppBuilder::new(&context, &shutdown, authenticator, layer.clone());
    // Other users of a file follow the decision of the listener that was loaded first.
    let peer_tls = credentials::peer_tls(&context)?;
    let tls = credentials::server_tls(&context)?;
    credentials::start_reloading(&context);
    let proxy_protocol =
        ProxyProtocol::new(&context.config.base, &context.metrics).map_err(StartError::new)?;
    let apps =
        builder.listen(&context, sockets.public, tls.as_ref(), proxy_protocol.as_ref(), &shutdown);

    let mut peer_socket = Some(sockets.peer);
    let serve_peers = |router, sockets: Result<Vec<Socket>, StartError>| {
        let shutdown = &tasks.peer_listener;
        let builder = AppBuilder::new(&context, shutdown, None, layer.clone()).for_peers();
        builder.listen_for_peers(&context, sockets?, router, peer_tls.as_ref(), shutdown);
        Ok::<(), StartError>(())
    };
    let starting = start(context.clone());
    tokio::pin!(starting);
    // A service may open its peer listener before it has started, because its start can need its peers.
    let service = loop {
        tokio::select! {
            service = &mut starting => break service?,
            Some(router) = opened.recv(), if peer_socket.is_some() => {
                let socket = peer_socket.take().expect("the select guard checked it");
                serve_peers(router, socket)?;
            }
        }
    };
    let document = serde_json::to_value(&service.openapi).unwrap_or_default();
    if let Some(prefixes) = context.checked_prefixes() {
        let mut operations = Operations::new(&document, prefixes);
        operations.credentials = context.credential_check();
        let _ = builder.middleware.operations.set(operations);
    }
    let _ = apps.public.ready.set(builder.ready(service.public, service.front, document));
    builder.finish_other_apps(context.listeners(), apps);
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
    let failed = first_failure(tasks.owner.clone(), service.failed).boxed();
    Ok(Server { context, failed, accepting, tasks, has_peer_listener, _registration: registration })
}

/// Prefers the panic, because it names the task and can be the cause of the service's failure.
async fn first_failure(owner: Owner, service_failed: BoxFuture<'static, String>) -> String {
    tokio::select! {
        biased;
        reason = owner.failed() => reason,
        reason = service_failed => reason,
    }
}

fn context(
    config: ServiceInfo,
    sockets: &Sockets,
    clock: Clock,
    metrics: Registry,
    peer_router: mpsc::Sender<Router>,
) -> Result<Context<ServiceInfo>, StartError> {
    let tls = ClientTls::load(&config)?;
    let endpoints = sockets.endpoints();
    let bound = |purpose| {
        endpoints
            .iter()
            .find(|endpoint| endpoint.purpose == purpose)
            .map(|endpoint| endpoint.address)
    };
    let listen = bound(Purpose::Clients).unwrap_or(config.base.listen);
    let peer_listen = bound(Purpose::Peers).unwrap_or(config.base.peer_listen);
    let health = Health::default();
    let draining = CancellationToken::new();
    let facilities = Facilities {
        progress: Progress::new(health.clone(), &metrics, draining.clone()),
        extensions: config.extensions.clone(),
        budget: Budget::new(config.base.limits.max_buffered_bytes, &metrics),
        rate_limits: RateLimits::new(clock.clone(), &metrics, draining.clone()),
        listeners: Listeners::new(endpoints, config.base.limits.clone(), &metrics),
        coordinator_trust: tls.coordinator,
        checked_prefixes: OnceLock::new(),
        credential_check: OnceLock::new(),
        drain: Arc::new(DrainPeriod { started: draining.clone(), ..DrainPeriod::default() }),
        files: client::credentials::FileWatcher::new(&metrics),
        reloads: watch::Sender::default(),
        authenticator: OnceLock::new(),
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

impl Server {
    /// Shuts down gracefully, within the drain timeout. Returns the panic of an essential task, which
    /// also ends the drain early.
    ///
    /// Readiness fails first, so that load balancers stop sending requests. The service hands over
    /// its leadership. Then the client listeners close, long polls and SSE streams end, and requests in
    /// flight finish. Finally the peer listener closes, and background tasks flush.
    pub(crate) async fn drain(self) -> Option<String> {
        self.accepting.fail("the node is shutting down");
        let owner = self.tasks.owner.clone();
        tokio::select! {
            biased;
            () = owner.scope(drain_connections(&self.context, &self.tasks)) => (),
            _ = owner.failed() => (),
        }
        self.stop().await;
        owner.failure()
    }

    /// Closes all connections immediately, drops everything that the server holds, and waits for
    /// background tasks to flush.
    pub(crate) async fn stop(self) {
        let tasks = self.tasks.clone();
        tasks.stop(Box::new(self)).await;
    }
}

async fn drain_connections(context: &Context<ServiceInfo>, tasks: &NodeTasks) {
    let drain = &context.config.base.drain;
    let connections = &tasks.listeners.connections;
    context.drain_period().announced.cancel();
    let notice_period = context.health.pending_probes.notice_period();
    tokio::time::sleep(Duration::from_millis(drain.delay_ms).max(notice_period)).await;
    shutdown_hooks::run(&context.drain_period().before).await;
    tasks.start_draining();
    let last_hooks = &context.drain_period().after;
    if last_hooks.unfinished.is_empty() {
        tasks.drain_peers();
    }
    let started = tokio::time::Instant::now();
    let timeout = Duration::from_secs(drain.timeout_seconds);
    if tokio::time::timeout(timeout, connections.wait()).await.is_err() {
        let remaining = connections.len();
        tracing::warn!(connections = remaining, "drain timeout expired; closing connections");
        if context.config.is_proxy {
            context.drain_period().expired.cancel();
            let _ = tokio::time::timeout(ENDING_TIMEOUT, connections.wait()).await;
        }
    }
    shutdown_hooks::run(last_hooks).await;
    tasks.drain_peers();
    let remaining = timeout.saturating_sub(started.elapsed());
    // A peer retries a transfer that outlasts the drain.
    let _ = tokio::time::timeout(remaining, tasks.peer_listener.connections.wait()).await;
}
