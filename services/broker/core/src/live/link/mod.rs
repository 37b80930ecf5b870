//! The links between brokers, which carry interest, live messages and small calls.
//!
//! Each pair of brokers has one connection for both directions. It is opened on the peer listener, and
//! shares no socket, buffer, lock or task with Raft. The peers are those of the Raft transport, which
//! knows them from its log, so a link needs no quorum.
//!
//! ```text
//! Publisher ─▶ Outbox ─▶ writer ═══ connection ═══▶ reader ─▶ Peer ─▶ sinks
//!              bounded                              pauses briefly
//! ```
//!
//! **Invariant:** interest and messages arrive in the order in which they were queued.
//! **Invariant:** a link drops messages when it is full, but never interest. Each connection starts with
//! the sender's complete interest, and the receiver forgets that interest when the connection ends.
//! **Invariant:** a broker has at most one open link with a peer.

mod connector;
mod frame;
mod handshake;
mod metrics;
mod outbox;
mod peer_table;
mod session;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use api::problem::Code;
use chassis::problem::{Problem, chain};
use client::TlsConfig;
use consensus::NodeId;
use futures_util::future::BoxFuture;
use http::Request;
use runtime::Spawn as _;
use telemetry::metrics::Registry;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::connector::Connector;
use self::frame::{Hello, Status};
pub(crate) use self::handshake::{PATH, PROTOCOL};
use self::metrics::LinkMetrics;
pub use self::peer_table::PeerStatus;
use self::peer_table::{PeerEntry, PeerTable};
use super::Hub;
use crate::node::Node;

/// Maximum time for which a starting broker waits for the interest of its peers.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time for which a barrier waits for confirmations.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Poll interval for added and removed brokers. An added broker does not wait for it, because it dials.
const MEMBERSHIP_INTERVAL: Duration = Duration::from_millis(500);
/// Accepted connections of one peer that may wait for its connector.
const MAX_ACCEPTED: usize = 4;

/// Executes the calls of other brokers.
pub(crate) trait CallHandler: Send + Sync {
    /// Returns the reply. It runs in the link's task, so it must not block.
    fn handle(&self, request: &[u8]) -> Vec<u8>;
}

/// The reason that a call has no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallError {
    /// The call was not sent, because the broker is not linked.
    NoLink,
    /// The call was not sent, because the link is full.
    Full,
    /// The broker may have executed the call.
    Unknown,
}

/// The identity of this broker, and the facilities of its process.
pub(crate) struct LocalBroker {
    cluster: u64,
    node: NodeId,
    hello: Hello,
    trust: Arc<TlsConfig>,
    /// Returns the other brokers and their peer URLs.
    peer_urls: Box<dyn Fn() -> BTreeMap<NodeId, String> + Send + Sync>,
    tasks: TaskTracker,
    draining: CancellationToken,
    stop: CancellationToken,
}

impl LocalBroker {
    pub(crate) fn new(node: &Node, cluster: u64, trust: Arc<TlsConfig>) -> Self {
        let groups = node.groups.clone();
        Self {
            cluster,
            node: node.id(),
            hello: Hello { incarnation: rand::random(), name: node.name.to_string() },
            trust,
            peer_urls: Box::new(move || groups.peer_urls()),
            tasks: node.tasks.clone(),
            draining: node.draining.clone(),
            stop: node.stop.clone(),
        }
    }
}

/// The links of this broker with all others.
pub struct Links {
    local: LocalBroker,
    hub: Arc<Hub>,
    calls: Arc<dyn CallHandler>,
    peers: PeerTable,
    /// The status that this broker sends to its peers.
    status: watch::Sender<Status>,
    metrics: LinkMetrics,
}

impl Links {
    pub(crate) fn new(
        local: LocalBroker,
        hub: Arc<Hub>,
        calls: Arc<dyn CallHandler>,
        registry: &Registry,
    ) -> Arc<Self> {
        Arc::new(Self {
            local,
            hub,
            calls,
            peers: PeerTable::default(),
            status: watch::Sender::default(),
            metrics: LinkMetrics::new(registry),
        })
    }

    /// Dials the other brokers, and follows the membership until this broker stops.
    pub(crate) fn start(self: &Arc<Self>) {
        self.refresh_peers();
        let links = self.clone();
        self.local.tasks.spawn_essential("live_link_membership", async move {
            let end_startup = async {
                sleep(STARTUP_TIMEOUT).await;
                links.peers.mark_started();
            };
            let announce_drain = async {
                links.local.draining.cancelled().await;
                links.status.send_modify(|status| status.is_draining = true);
            };
            let follow_membership = async {
                loop {
                    sleep(MEMBERSHIP_INTERVAL).await;
                    links.refresh_peers();
                }
            };
            let duties =
                futures_util::future::join3(end_startup, announce_drain, follow_membership);
            links.local.stop.run_until_cancelled(duties).await;
            links.peers.mark_started();
        });
    }

    fn refresh_peers(self: &Arc<Self>) {
        self.peers.set_peers(&self.local.peer_urls, |node, url| {
            let (sender, accepted) = mpsc::channel(MAX_ACCEPTED);
            let peer = Arc::new(PeerEntry {
                node,
                url: watch::Sender::new(url),
                accepted: sender,
                stop: self.local.stop.child_token(),
                metrics: Arc::new(self.metrics.peer(node)),
                known_drops: AtomicU64::new(0),
            });
            let connector = Connector { links: self.clone(), peer: peer.clone(), accepted };
            self.local.tasks.spawn_essential("live_link", connector.run());
            peer
        });
    }

    /// Accepts the upgrade request of another broker. The caller must then respond with 101.
    pub(crate) fn accept(self: &Arc<Self>, mut request: Request<()>) -> Result<(), Problem> {
        let from = self.local.check_request(request.headers())?;
        self.refresh_peers();
        let Some(peer) = self.peers.entry(from) else {
            let detail = format!("node {from} is not known as a member of this cluster");
            return Err(Problem::new(Code::Conflict, detail));
        };
        let upgrade = hyper::upgrade::on(&mut request);
        let links = self.clone();
        self.local.tasks.spawn_for_request_until("accept_live_link", peer.stop.clone(), async move {
            match links.local.greet(from, upgrade).await {
                // If the queue is full, the connection closes and the peer dials again.
                Ok(connection) => drop(peer.accepted.try_send(connection)),
                Err(error) => {
                    tracing::debug!(peer = %from, error = chain(&error), "cannot accept a live link");
                }
            }
        });
        Ok(())
    }

    /// Returns the wait of a starting broker for its peers' interest, or `None` once that has ended.
    /// Await it before a publish, which could otherwise miss subscribers or report "no responders".
    pub fn starting(self: &Arc<Self>) -> Option<BoxFuture<'static, ()>> {
        if self.peers.started.initialized() {
            return None;
        }
        let links = self.clone();
        Some(Box::pin(async move {
            links.peers.started.wait().await;
        }))
    }

    /// Returns a wait of at most a second until the linked brokers have applied all changes of this
    /// broker's interest so far. Returns `None` if they already have.
    pub fn barrier(self: &Arc<Self>) -> Option<BoxFuture<'static, ()>> {
        let starting = self.starting();
        let mut unconfirmed = self.peers.unconfirmed();
        if starting.is_none() && unconfirmed.is_empty() {
            return None;
        }
        let links = self.clone();
        let deadline = Instant::now() + BARRIER_TIMEOUT;
        Some(Box::pin(async move {
            if let Some(starting) = starting {
                if timeout_at(deadline, starting).await.is_err() {
                    return;
                }
                unconfirmed = links.peers.unconfirmed();
            }
            for (outbox, count) in unconfirmed {
                if timeout_at(deadline, outbox.confirmed(count)).await.is_err() {
                    outbox.mark_overdue(count);
                }
            }
        }))
    }

    /// Sets the `host:port` at which clients reach this broker's listener for live subjects.
    pub fn advertise(&self, address: String) {
        self.status.send_modify(|status| status.address = Some(address));
    }

    /// Watches the other brokers with which this broker has a link.
    pub fn peers(&self) -> watch::Receiver<Vec<PeerStatus>> {
        self.peers.linked.subscribe()
    }

    /// Sends a request to the [`CallHandler`] of another broker, and returns its reply.
    pub(crate) async fn call(&self, to: NodeId, request: &[u8]) -> Result<Vec<u8>, CallError> {
        self.peers.started.wait().await;
        let reply = self.peers.outbox(to).ok_or(CallError::NoLink)?.call(request)?;
        match timeout(CALL_TIMEOUT, reply).await {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(_)) | Err(_) => Err(CallError::Unknown),
        }
    }
}
