//! What the chassis gives a service, and what it gets back.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use axum::Router;
use client::Trust;
use futures_util::future::BoxFuture;
use telemetry::metrics::Registry;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use utoipa::openapi::OpenApi;

use crate::budget::Budget;
use crate::clock::Clock;
use crate::config::{Base, ServiceConfig};
use crate::error_formats::Faces;
use crate::fast_path::Front;
use crate::health::Health;
use crate::limit_overrides::Bounds;

/// Handed to a service's start function.
#[derive(Clone, Debug)]
pub struct Context<C> {
    /// The checked settings.
    pub config: Arc<C>,
    /// This node's name.
    pub node: String,
    /// The address that users really reach: `listen` with the port that was bound.
    pub listen: SocketAddr,
    /// The address that peers really reach.
    pub peer_listen: SocketAddr,
    /// Where time comes from.
    pub clock: Clock,
    /// Spawn everything here: the process waits for it after `stop`.
    pub tasks: TaskTracker,
    /// Cancelled when the drain begins: long polls and event streams end, nothing else does.
    pub draining: CancellationToken,
    /// Cancelled when no request is left: owner tasks flush and end.
    pub stop: CancellationToken,
    /// Readiness checks.
    pub health: Health,
    /// Metrics of this process.
    pub metrics: Registry,
    /// Opens the peer listener before the service has started.
    pub peers: PeerGate,
    /// Whose word counts for who another node is on the listener for users.
    pub trust: Arc<Trust>,
    /// The same on the listener for peers, to whom this node proves who it is.
    pub peer_trust: Arc<Trust>,
    /// Whose certificates are accepted there.
    pub members: Members,
    /// Paths whose problems have the form of another protocol.
    pub faces: Faces,
    /// Paths on which the service keeps bounds itself.
    pub bounds: Bounds,
    /// The budget for request and response bodies in memory.
    pub budget: Budget,
}

impl<C> Context<C> {
    /// The same context with another configuration type.
    pub(crate) fn with_config<D>(self, config: Arc<D>) -> Context<D> {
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
            budget: self.budget,
        }
    }
}

impl<C: ServiceConfig> Context<C> {
    /// Where users reach this node.
    #[must_use]
    pub fn url(&self) -> String {
        let Base { advertise, tls, .. } = self.config.base();
        let scheme = if tls.is_on() { "https" } else { "http" };
        match advertise.as_str() {
            "" => format!("{scheme}://{}", self.listen),
            advertise => format!("{scheme}://{advertise}"),
        }
    }

    /// Where peers reach this node, if nobody says otherwise.
    #[must_use]
    pub fn peer_url(&self) -> String {
        let scheme = if self.config.base().peer_tls.is_on() { "https" } else { "http" };
        format!("{scheme}://{}", self.peer_listen)
    }
}

/// Says whether a test holds for the host of some member.
type AnyHost = dyn Fn(&dyn Fn(&str) -> bool) -> bool + Send + Sync;

/// The hosts that members are reached at: who connects as a peer has a certificate for one of them.
#[derive(Clone, Default)]
pub struct Members {
    known: Arc<OnceLock<Box<AnyHost>>>,
    also: Arc<Vec<String>>,
    cluster_id: watch::Sender<Option<String>>,
}

impl Members {
    pub(crate) fn with(also: &[String]) -> Self {
        Self { also: Arc::new(also.to_owned()), ..Self::default() }
    }

    /// Says who they are, now and later. It counts once: a service says it before it lets peers in. Until then,
    /// and for a service that never does, every certificate of the peers' authorities will do.
    pub fn set(&self, any: impl Fn(&dyn Fn(&str) -> bool) -> bool + Send + Sync + 'static) {
        let _ = self.known.set(Box::new(any));
    }

    /// Reports the identity of the cluster or replica group that this node belongs to. It is the
    /// same on all members and differs between unrelated clusters. Registrations carry it.
    pub fn set_cluster_id(&self, id: impl Into<String>) {
        let id = Some(id.into());
        self.cluster_id.send_if_modified(|known| std::mem::replace(known, id.clone()) != id);
    }

    /// Follows the identity of the cluster, which is `None` until the service has reported it.
    #[must_use]
    pub fn cluster_id(&self) -> watch::Receiver<Option<String>> {
        self.cluster_id.subscribe()
    }

    pub(crate) fn any(&self, is: &dyn Fn(&str) -> bool) -> bool {
        self.known.get().is_none_or(|any| any(is)) || self.also.iter().any(|host| is(host))
    }
}

impl fmt::Debug for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Members").field("also", &self.also).finish_non_exhaustive()
    }
}

/// For a service that has to talk to its peers before it can start.
#[derive(Clone, Debug)]
pub struct PeerGate(mpsc::Sender<Router>);

impl PeerGate {
    pub(crate) fn new() -> (Self, mpsc::Receiver<Router>) {
        let (sender, receiver) = mpsc::channel(1);
        (Self(sender), receiver)
    }

    /// Serves this on the peer listener from now on. [`Service::peer`] stays `None` then. Only
    /// the first call counts.
    pub fn open(&self, router: Router) {
        // Full: it is open already. Closed: the service has started without peers.
        let _ = self.0.try_send(router);
    }
}

/// A started service.
pub struct Service {
    /// What users reach.
    pub public: Router,
    /// What answers some of its paths before the router is asked, if anything.
    pub front: Option<Front>,
    /// What peers reach, if anything.
    pub peer: Option<Router>,
    /// Describes `public`; served as `/openapi.json` and `/docs`.
    pub openapi: OpenApi,
    /// Resolves when the process must not go on (the log failed). The text says why.
    /// `Box::pin(std::future::pending())` if there is no such thing.
    pub failed: BoxFuture<'static, String>,
}

/// A service could not start. The text tells the operator what to do.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct StartError(Box<dyn std::error::Error + Send + Sync>);

/// What the starting service adds to a cause, or says without one.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct Said {
    message: String,
    #[source]
    source: Option<Box<dyn std::error::Error + Send + Sync>>,
}

impl StartError {
    /// A failure without a cause of its own.
    pub fn new(message: impl Into<String>) -> Self {
        Self(Box::new(Said { message: message.into(), source: None }))
    }

    /// A failure whose own text tells what to do.
    pub fn from_error(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self(error.into())
    }

    /// A failure with its cause.
    pub fn with_source(
        message: impl Into<String>,
        source: impl Into<Box<dyn std::error::Error + Send + Sync>>,
    ) -> Self {
        Self(Box::new(Said { message: message.into(), source: Some(source.into()) }))
    }
}
