//! The interface of a service's start function, which takes a [`Context`] and returns a
//! [`Service`].

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use axum::Router;
use client::TlsConfig;
use client::credentials::{FileWatcher, TokenFile};
use futures_util::future::BoxFuture;
use mutex::Mutex;
use telemetry::metrics::Registry;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use utoipa::openapi::OpenApi;

use crate::api_conventions::{ApiConventions, ConventionsSlot};
use crate::auth::{Authenticator, TokenVerifier};
use crate::budget::Budget;
use crate::clock::Clock;
use crate::config::facade::HasFacade;
use crate::config::{Endpoint, Extensions, LimitSettings, Purpose, ServiceConfig, ServiceSettings};
use crate::connection_log::{ConnectionLog, ConnectionLogs};
use crate::connection_table::Connections;
use crate::drain_period::DrainPeriod;
use crate::error_formats::ErrorFormats;
use crate::fast_path::FastPath;
use crate::health::Health;
use crate::limit_overrides::LimitOverrides;
use crate::options::{CheckCredentials, CredentialCheck};
use crate::progress::Progress;
use crate::rate_limit::RateLimits;
use crate::raw_handler::{RawConnection, RawHandler, RawStream, StreamServer};
use crate::start_error::StartError;
use crate::token_file::{bearer, read_bearer};
use crate::virtual_hosts::{ClientListener, HostsSlot, VirtualHosts};

/// The settings and shared facilities that a service's start function receives.
#[derive(Clone, Debug)]
pub struct Context<C> {
    /// The validated settings.
    pub config: Arc<C>,
    /// This node's name.
    pub node: String,
    /// The bound address of the client listener, with its actual port.
    pub listen: SocketAddr,
    /// The bound address of the peer listener.
    pub peer_listen: SocketAddr,
    /// The source of time.
    pub clock: Clock,
    /// Tracks background tasks, which [`runtime::Spawn`] starts. The process waits for them after `stop`.
    pub tasks: TaskTracker,
    /// Cancelled when the drain starts. Only long polls and SSE streams end on it.
    pub draining: CancellationToken,
    /// Cancelled when the last request has finished. Background tasks then flush and exit.
    pub stop: CancellationToken,
    /// Readiness checks.
    pub health: Health,
    /// Metrics of this process.
    pub metrics: Registry,
    /// Opens the peer listener before the service has started.
    pub peers: PeerGate,
    /// TLS settings for calls to the client listener of another node.
    pub trust: Arc<TlsConfig>,
    /// mTLS settings for calls to the peer listener of another node.
    pub peer_trust: Arc<TlsConfig>,
    /// The hosts whose client certificates the peer listener accepts.
    pub members: Members,
    /// The error formats of compatible APIs.
    pub faces: ErrorFormats,
    /// The paths on which the service overrides a limit.
    pub bounds: LimitOverrides,
}

impl<C> Context<C> {
    /// The settings that a [`ServiceConfig`] has no field for.
    #[must_use]
    pub fn extensions(&self) -> &Extensions {
        &self.peers.facilities.extensions
    }

    /// The budget for request and response bodies in memory.
    #[must_use]
    pub fn budget(&self) -> &Budget {
        &self.peers.facilities.budget
    }

    /// The request and byte rate limits of this node's clients.
    #[must_use]
    pub fn rate_limits(&self) -> &RateLimits {
        &self.peers.facilities.rate_limits
    }

    /// The stall state of this node.
    #[must_use]
    pub fn progress(&self) -> &Progress {
        &self.peers.facilities.progress
    }

    /// The additional listeners.
    #[must_use]
    pub fn listeners(&self) -> &Listeners {
        &self.peers.facilities.listeners
    }

    /// The signals of a graceful shutdown, for a proxy.
    #[must_use]
    pub fn drain_period(&self) -> &Arc<DrainPeriod> {
        &self.peers.facilities.drain
    }

    /// Changes on each SIGHUP. The service then reopens its log files and reloads its other files.
    #[must_use]
    pub fn reload_requests(&self) -> watch::Receiver<()> {
        self.peers.facilities.reloads.subscribe()
    }

    /// The files that the node reloads when they change. This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn file_watcher(&self) -> &FileWatcher {
        &self.peers.facilities.files
    }

    /// Like [`bearer`], and reloads the file. This item is internal to Quartet.
    #[doc(hidden)]
    pub fn token_file(
        &self,
        setting: &'static str,
        path: &str,
    ) -> Result<Option<Arc<TokenFile>>, StartError> {
        let Some(initial) = bearer(setting, path)? else { return Ok(None) };
        let path = path.to_owned();
        let token = TokenFile::new(initial, move || Ok(read_bearer(setting, &path)?));
        self.file_watcher().watch(setting, &token);
        Ok(Some(token))
    }

    pub(crate) fn request_reload(&self) {
        self.peers.facilities.reloads.send_replace(());
    }

    /// Checks bearer tokens against `auth.tokens_file`. Returns `None` if that is not set.
    #[must_use]
    pub fn token_verifier(&self) -> Option<TokenVerifier> {
        self.peers.facilities.authenticator.get().cloned().map(TokenVerifier)
    }

    pub(crate) fn set_authenticator(&self, authenticator: Arc<Authenticator>) {
        let _ = self.peers.facilities.authenticator.set(authenticator);
    }

    /// Makes the operations under these path prefixes reject an option that they do not support, if
    /// ignoring it would do something that the sender did not ask for. Other undeclared query
    /// parameters do not reach the handlers. [`Service::openapi`] must therefore declare the
    /// parameters, the headers and the body that each operation reads. The extension
    /// `x-reads-body` marks an operation that reads a body without documenting one, and `x-selectors`
    /// lists those of its query parameters that no other operation may ignore.
    ///
    /// Call it in the start function; only the first call has an effect.
    pub fn check_options(&self, prefixes: &'static [&'static str]) {
        let _ = self.peers.facilities.checked_prefixes.set(prefixes);
    }

    /// Makes a request with an unsupported option fail with the 401 or 403 of `check`, if it returns one. A
    /// service that authenticates its clients itself thereby checks credentials before options.
    ///
    /// Call it in the start function; only the first call has an effect.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn check_credentials_before_options(&self, check: Arc<CheckCredentials>) {
        let _ = self.peers.facilities.credential_check.set(CredentialCheck(check));
    }

    pub(crate) fn credential_check(&self) -> Option<CredentialCheck> {
        self.peers.facilities.credential_check.get().cloned()
    }

    pub(crate) fn checked_prefixes(&self) -> Option<&'static [&'static str]> {
        self.peers.facilities.checked_prefixes.get().copied()
    }

    /// TLS settings for the coordinator, if `coordinator.certificate_file` is set.
    pub(crate) fn coordinator_trust(&self) -> Option<Arc<TlsConfig>> {
        self.peers.facilities.coordinator_trust.clone()
    }

    /// The same context with another configuration type.
    #[must_use]
    pub fn with_config<D>(self, config: Arc<D>) -> Context<D> {
        Context {
            config,
            node: self.node,
            listen: self.listen,
            peer_listen: self.peer_listen,
            clock: self.clock,
            tasks: self.tasks,
            draining: self.draining,
            stop: self.stop,
            health: self.health,
            metrics: self.metrics,
            peers: self.peers,
            trust: self.trust,
            peer_trust: self.peer_trust,
            members: self.members,
            faces: self.faces,
            bounds: self.bounds,
        }
    }
}

impl<S: ServiceSettings> Context<S> {
    /// The URL at which clients reach this node.
    #[must_use]
    pub fn client_url(&self) -> String {
        self.member_client_url(None)
    }

    /// Like [`Self::client_url`], for a node that a list of members gives the peer URL `listed`. The host
    /// of that URL replaces a wildcard.
    #[must_use]
    pub fn member_client_url(&self, listed: Option<&str>) -> String {
        self.config.base().client_url(self.listen, listed)
    }

    /// The `HOST:PORT` at which other machines reach the peer listener, even if it is on a wildcard.
    #[must_use]
    pub fn advertised_peer_address(&self) -> String {
        self.config.base().advertised_peer_authority(self.peer_listen)
    }

    /// The default URL at which peers reach this node.
    #[must_use]
    pub fn default_peer_url(&self) -> String {
        self.config.base().peer_url(self.peer_listen)
    }
}

impl<C: ServiceConfig> Context<C> {
    /// The URL at which clients reach this node.
    #[must_use]
    pub fn url(&self) -> String {
        self.config.base().settings().client_url(self.listen, None)
    }

    /// The default URL at which peers reach this node.
    #[must_use]
    pub fn peer_url(&self) -> String {
        self.config.base().settings().peer_url(self.peer_listen)
    }

    /// Converts a released `Config` and its extensions into the service's settings.
    #[doc(hidden)]
    pub fn into_settings<S: HasFacade<Config = C>>(self) -> Result<Context<S>, StartError> {
        let settings = S::from_facade(&self.config, self.extensions()).map_err(StartError::new)?;
        Ok(self.with_config(Arc::new(settings)))
    }
}

/// Returns true if the predicate holds for the host of any member.
type MembershipCheck = dyn Fn(&dyn Fn(&str) -> bool) -> bool + Send + Sync;

/// The allowlist for peer mTLS: a peer needs a certificate for the host of a cluster member.
#[derive(Clone, Default)]
pub struct Members {
    membership: Arc<OnceLock<Box<MembershipCheck>>>,
    also: Arc<Vec<String>>,
    cluster_id: watch::Sender<Option<String>>,
}

impl Members {
    pub(crate) fn with(also: &[String]) -> Self {
        Self { also: Arc::new(also.to_owned()), ..Self::default() }
    }

    /// Installs the membership check, which applies a predicate to each current member's host.
    ///
    /// Call it before opening the peer listener; only the first call has an effect. Without it, any
    /// certificate signed by the peer CA is accepted.
    pub fn set(&self, any_host: impl Fn(&dyn Fn(&str) -> bool) -> bool + Send + Sync + 'static) {
        let _ = self.membership.set(Box::new(any_host));
    }

    /// Reports the identity of the cluster or replica group that this node belongs to. It is the
    /// same on all members and differs between unrelated clusters. Registrations carry it.
    pub fn set_cluster_id(&self, id: impl Into<String>) {
        let id = Some(id.into());
        self.cluster_id.send_if_modified(|current| std::mem::replace(current, id.clone()) != id);
    }

    /// Watches the identity of the cluster, which is `None` until the service has reported it.
    #[must_use]
    pub fn cluster_id(&self) -> watch::Receiver<Option<String>> {
        self.cluster_id.subscribe()
    }

    /// Returns true if `matches` holds for an allowed host, or if no membership check is installed.
    pub(crate) fn any(&self, matches: &dyn Fn(&str) -> bool) -> bool {
        self.membership.get().is_none_or(|any_host| any_host(matches))
            || self.also.iter().any(|host| matches(host))
    }
}

impl fmt::Debug for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Members").field("also", &self.also).finish_non_exhaustive()
    }
}

/// The addresses and routes of the listeners that a service declares with
/// [`ServiceSettings::listeners`], and of [`Listener::METRICS`](crate::config::Listener::METRICS).
#[derive(Debug)]
pub struct Listeners {
    /// Every bound address of the node.
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) limits: LimitSettings,
    routers: Mutex<BTreeMap<&'static str, Router>>,
    conventions: Mutex<BTreeMap<&'static str, ConventionsSlot>>,
    traffic: Mutex<(Router, FastPath)>,
    raw_handlers: Mutex<BTreeMap<&'static str, RawHandler>>,
    connection_logs: Mutex<ConnectionLogs>,
    pub(crate) own_authentication: Arc<OnceLock<Arc<AtomicBool>>>,
    pub(crate) hosts: HostsSlot,
    /// The public scheme of `listen` is `https`.
    pub(crate) is_public_https: Arc<AtomicBool>,
}

// Released programs may rely on these auto traits. `hosts` is set once, so no panic can corrupt it.
impl std::panic::UnwindSafe for Listeners {}
impl std::panic::RefUnwindSafe for Listeners {}

impl Listeners {
    pub(crate) fn new(endpoints: Vec<Endpoint>, limits: LimitSettings, metrics: &Registry) -> Self {
        Self {
            endpoints,
            limits,
            routers: Mutex::default(),
            conventions: Mutex::default(),
            traffic: Mutex::default(),
            raw_handlers: Mutex::default(),
            connection_logs: Mutex::new(ConnectionLogs::new(metrics)),
            own_authentication: Arc::default(),
            hosts: Arc::default(),
            is_public_https: Arc::default(),
        }
    }

    /// Declares that the service authenticates its clients itself while `is_enabled` is set. It then
    /// serves a gateway on a public address even without a tokens file.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn set_own_authentication(&self, is_enabled: Arc<AtomicBool>) {
        let _ = self.own_authentication.set(is_enabled);
    }

    /// Makes the listener `name` follow the conventions of a compatible API. Call it first in the
    /// start function; only the first call has an effect.
    pub fn set_conventions(&self, name: &'static str, conventions: ApiConventions) {
        let _ = self.conventions(name).set(conventions);
    }

    pub(crate) fn conventions(&self, name: &'static str) -> ConventionsSlot {
        Arc::clone(self.conventions.lock().entry(name).or_default())
    }

    /// Sets the routes of the listener `name`. Call it in the start function: like the client
    /// listener, it responds with 503 until that returns.
    pub fn serve(&self, name: &'static str, router: Router) {
        self.routers.lock().insert(name, router);
    }

    /// Makes `serve` serve each connection of the [raw listener](crate::config::Listener::raw) `name`.
    /// It also gets the client's address, and must return soon after the drain has started. Only the
    /// first call has an effect.
    ///
    /// Prefer [`wire::Listener`](crate::wire::Listener), which also manages buffers, timeouts and the drain.
    pub fn serve_raw(
        &self,
        name: &'static str,
        serve: impl Fn(Box<dyn RawStream>, SocketAddr) -> BoxFuture<'static, ()> + Send + Sync + 'static,
    ) {
        self.serve_raw_connections(name, move |accepted| serve(accepted.stream, accepted.peer));
    }

    /// Like [`Self::serve_raw`], for a service that also needs the local address of a connection.
    pub fn serve_raw_connections(
        &self,
        name: &'static str,
        serve: impl Fn(RawConnection) -> BoxFuture<'static, ()> + Send + Sync + 'static,
    ) {
        self.raw_handler(name).set(StreamServer(Arc::new(serve)));
    }

    /// Returns the open client connections of all listeners.
    #[must_use]
    pub fn connections(&self) -> Connections {
        self.connection_logs.lock().connections.clone()
    }

    pub(crate) fn connection_log(&self, name: &'static str) -> Arc<ConnectionLog> {
        self.connection_logs.lock().of_listener(name)
    }

    pub(crate) fn raw_handler(&self, name: &'static str) -> RawHandler {
        self.raw_handlers.lock().entry(name).or_default().clone()
    }

    /// Sets the routes of the client listener of a service that has a
    /// [`Listener::ADMIN`](crate::config::Listener::ADMIN).
    pub fn serve_traffic(&self, router: Router, fast_path: FastPath) {
        *self.traffic.lock() = (router, fast_path);
    }

    pub(crate) fn take_traffic(&self) -> (Router, FastPath) {
        std::mem::take(&mut self.traffic.lock())
    }

    /// Returns the bound addresses of the listener `name`, with their actual ports.
    #[must_use]
    pub fn addresses(&self, name: &'static str) -> Vec<SocketAddr> {
        let purposes = [Purpose::Named(name), Purpose::Raw(name)];
        let named = self.endpoints.iter().filter(|endpoint| purposes.contains(&endpoint.purpose));
        named.map(|endpoint| endpoint.address).collect()
    }

    /// Returns the bound addresses of the client listener: `listen` and `extra_listen`.
    #[must_use]
    pub fn client_addresses(&self) -> Vec<SocketAddr> {
        let clients = self.endpoints.iter().filter(|endpoint| endpoint.purpose == Purpose::Clients);
        clients.map(|endpoint| endpoint.address).collect()
    }

    /// Describes the bound addresses of the client listener.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn client_listeners(&self) -> Vec<ClientListener> {
        self.endpoints.iter().filter_map(Endpoint::client_listener).collect()
    }

    /// Declares that a load balancer terminates TLS in front of `listen`.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn set_public_https(&self) {
        self.is_public_https.store(true, std::sync::atomic::Ordering::Relaxed);
    }

    /// Sets the source of the hosts' certificates. Only the first call has an effect.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn serve_certificates(&self, hosts: Arc<dyn VirtualHosts>) {
        let _ = self.hosts.set(hosts);
    }

    pub(crate) fn take_router(&self, name: &str) -> Router {
        self.routers.lock().remove(name).unwrap_or_default()
    }
}

/// Parts of [`Context`] that cannot be fields of it, because a new field would break programs that
/// destructure it.
#[derive(Debug)]
pub(crate) struct Facilities {
    pub(crate) extensions: Extensions,
    pub(crate) budget: Budget,
    pub(crate) rate_limits: RateLimits,
    pub(crate) progress: Progress,
    pub(crate) listeners: Listeners,
    pub(crate) coordinator_trust: Option<Arc<TlsConfig>>,
    pub(crate) checked_prefixes: OnceLock<&'static [&'static str]>,
    pub(crate) credential_check: OnceLock<CredentialCheck>,
    pub(crate) drain: Arc<DrainPeriod>,
    pub(crate) files: FileWatcher,
    pub(crate) reloads: watch::Sender<()>,
    pub(crate) authenticator: OnceLock<Arc<Authenticator>>,
}

/// Opens the peer listener early, for a service that needs its peers in order to start.
#[derive(Clone, Debug)]
pub struct PeerGate {
    router: mpsc::Sender<Router>,
    facilities: Arc<Facilities>,
}

// Released programs may rely on these auto traits. A panic cannot leave the gate half open.
impl std::panic::UnwindSafe for PeerGate {}
impl std::panic::RefUnwindSafe for PeerGate {}

impl PeerGate {
    pub(crate) fn new(router: mpsc::Sender<Router>, facilities: Facilities) -> Self {
        Self { router, facilities: Arc::new(facilities) }
    }

    /// Starts serving `router` on the peer listener, in place of [`Service::peer`]. Only the first
    /// call has an effect.
    pub fn open(&self, router: Router) {
        // A full channel means that it is already open, a closed one that startup has finished.
        let _ = self.router.try_send(router);
    }
}

/// A started service.
pub struct Service {
    /// The routes of the client listener.
    pub public: Router,
    /// The fast path, which is tried before `public`.
    pub front: Option<FastPath>,
    /// The routes of the peer listener, if the service has peers.
    pub peer: Option<Router>,
    /// Describes `public`; served as `/openapi.json` and `/docs`.
    pub openapi: OpenApi,
    /// Resolves with the cause of a fatal error, such as a failed WAL, which stops the process. A
    /// service without such errors passes `Box::pin(std::future::pending())`. The panic of an
    /// essential task stops the process too.
    pub failed: BoxFuture<'static, String>,
}
