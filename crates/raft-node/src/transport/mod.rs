//! The Raft transport between the nodes of a cluster.
//!
//! Each node keeps one stream open to every peer: an HTTP POST with an endless body of checksummed
//! frames, shared by all groups. A pair of nodes thus has one stream per direction, and either can
//! fail alone. Snapshots use separate GET requests to avoid head-of-line blocking.
//!
//! ```text
//! driver ── Transport::send ─▶ outbox ─▶ connection ═ POST ═▶ PeerService ─▶ inbox ─▶ driver
//!           never waits        bounded, drops                  stops reading, bounded
//! ```
//!
//! **Invariant:** the driver never waits for a peer. Backpressure ends at the sender's outbox: a
//! full inbox stops reading, the outbox fills, and the sender drops messages. This rules out
//! deadlock. Entries rarely get that far, because the driver sends only what the [`meter`] admits.
//! **Invariant:** frames on one stream arrive in order. When a stream ends, frames in flight may be
//! lost, which Raft tolerates.
//! **Invariant:** a forward that is reported as unsent never left this node.

mod backoff;
mod call;
mod config;
mod connect;
mod entries;
mod fetch;
mod frame;
pub(crate) mod history;
mod inbound;
mod meter;
mod metrics;
mod open_snapshots;
mod outbox;
mod overrides;
mod peers;
mod priority;
mod receipt;
pub(crate) mod replicas;
mod respond;
mod service;
mod snapshots;
pub(crate) mod throttle;
mod timeout;
mod watermarks;
mod wire;

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use consensus::{GroupId, NodeId};
use mutex::Mutex;
use resilience::copy_progress::CopyTracker;
use runtime::Spawn as _;
use serde_json::Value;
use storage::snapshot::SnapshotStore;
use telemetry::metrics::Registry;
use tokio::sync::{Notify, Semaphore, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub(crate) use call::{CallError, Caller};
pub(crate) use config::{SMALL_COPIES_MAX, SMALL_COPY_BYTES, TransportConfig};
pub(crate) use entries::{
    AppliedIndexes, Entries, EntriesError, EntriesRequest, RANGES_MAX, Source,
};
pub(crate) use fetch::FetchError;
pub(crate) use frame::{Forward, ForwardOutcome, ForwardReply, Incoming, Mark, PeerFrame};
pub(crate) use meter::LinkQuality;
pub(crate) use priority::{CopyPriorities, Priority};
pub(crate) use receipt::{Load, PeerReport};
pub use respond::{BodyError, PeerBody};
pub(crate) use respond::{json, problem};
pub(crate) use service::JsonHandler;
pub use service::PeerService;
pub(crate) use watermarks::{Conflict, Watermark, Watermarks};

use crate::transport::throttle::Throttle;
use connect::host;
use metrics::Metrics;
use open_snapshots::OpenSnapshots;
use outbox::Outbox;
use peers::{Peer, Shared};

/// Process-wide resources that the transport uses.
#[derive(Clone)]
pub(crate) struct Host {
    /// The snapshots to serve to peers.
    pub(crate) snapshots: Arc<SnapshotStore>,
    /// The metrics registry. Only one transport may register in it.
    pub(crate) metrics: Registry,
    /// Runs the connections.
    pub(crate) tasks: TaskTracker,
    /// Closes the connections.
    pub(crate) stop: CancellationToken,
}

/// Forwarded proposals that will never be sent.
pub(crate) struct Unsent {
    pub(crate) forwards: Vec<u64>,
    /// True if the peer is not connected, false if its outbox is full.
    pub(crate) is_unconnected: bool,
}

/// A handle to the transport. Clones share the connections.
#[derive(Clone)]
pub(crate) struct Transport {
    shared: Arc<Shared>,
    /// Serializes changes to the set of peers. Sending does not take it.
    changing: Arc<Mutex<()>>,
}

impl Transport {
    /// Creates a transport without peers. Frames and connection events go to `inbox`. Its capacity
    /// bounds the memory of unread frames, each about [`TransportConfig::frame_bytes`] or one
    /// larger message.
    pub(crate) fn new(config: TransportConfig, inbox: mpsc::Sender<Incoming>, host: &Host) -> Self {
        let permits = config.max_snapshot_streams;
        let per_second = config.copy_bytes_per_second;
        let priorities = CopyPriorities::new(config.max_throttled_quorum_wait);
        let shared = Shared {
            config,
            inbox,
            tasks: host.tasks.clone(),
            stop: host.stop.clone(),
            metrics: Metrics::new(&host.metrics),
            peers: Default::default(),
            link_advanced: Notify::new(),
            is_slow: false.into(),
            inbound: Mutex::default(),
            mismatches: Mutex::default(),
            snapshots: host.snapshots.clone(),
            open_snapshots: OpenSnapshots::default(),
            priorities,
            snapshot_permits: Arc::new(Semaphore::new(permits)),
            urgent_permits: Arc::new(Semaphore::new(permits)),
            small_permits: Arc::new(Semaphore::new(SMALL_COPIES_MAX)),
            receive_throttle: Throttle::new(per_second),
            send_throttle: Arc::new(Throttle::new(per_second)),
            copies: CopyTracker::default(),
            identity: ArcSwap::from_pointee(Value::Null),
            own_url: ArcSwap::default(),
            watermarks: Arc::default(),
            overrides: Mutex::default(),
        };
        Self { shared: Arc::new(shared), changing: Arc::default() }
    }

    /// Returns a function that tests whether a predicate holds for the host name of any current
    /// peer or of any URL in `initial`.
    pub(crate) fn any_peer_at<'a>(
        &self,
        initial: impl Iterator<Item = &'a String>,
    ) -> impl Fn(&dyn Fn(&str) -> bool) -> bool + Send + Sync + 'static {
        let initial: Vec<String> = initial.filter_map(|url| host(url)).collect();
        // The function may outlive the transport.
        let shared = Arc::downgrade(&self.shared);
        move |predicate| {
            let matches =
                |peer: &Arc<Peer>| host(&peer.url.borrow()).is_some_and(|host| predicate(&host));
            let any_peer =
                || shared.upgrade().is_some_and(|shared| shared.peers.load().values().any(matches));
            initial.iter().any(|host| predicate(host)) || any_peer()
        }
    }

    /// Queues a frame for a peer without blocking. Messages that do not fit are dropped, but the
    /// newest heartbeat is always queued. Returns the forwards that were not queued, which the
    /// caller must fail.
    #[must_use = "the proposers of unsent forwards must be notified"]
    pub(crate) fn send(&self, to: NodeId, frame: PeerFrame) -> Unsent {
        let peers = self.shared.peers.load();
        let Some(peer) = peers.get(&to) else {
            let forwards = frame.forwards.iter().map(|forward| forward.id).collect();
            return Unsent { forwards, is_unconnected: true };
        };
        let rejected = peer.outbox.put(frame);
        if rejected.dropped > 0 {
            peer.metrics.dropped_messages.add(rejected.dropped);
        }
        if rejected.too_long > 0 {
            tracing::error!(peer = %to, "dropped a message that exceeds the frame size limit");
        }
        Unsent { forwards: rejected.unsent, is_unconnected: rejected.is_unconnected }
    }

    /// Replaces the set of peers, given by base URL such as `http://10.0.0.1:2380`. Connects to new
    /// peers, disconnects removed ones, and reconnects those whose URL has changed.
    pub(crate) fn set_peers(&self, urls: BTreeMap<NodeId, String>) {
        let changing = self.changing.lock();
        let old = self.shared.peers.load_full();
        let mut new = BTreeMap::new();
        let mut added = Vec::new();
        let urls = self.shared.overrides().apply(urls);
        for (node, url) in urls {
            if node == self.shared.config.node {
                continue;
            }
            let peer = match old.get(&node) {
                Some(peer) => {
                    peer.url.send_if_modified(|old| std::mem::replace(old, url) != *old);
                    peer.clone()
                }
                None => {
                    let peer = Arc::new(self.peer(node, url));
                    added.push(peer.clone());
                    peer
                }
            };
            new.insert(node, peer);
        }
        let removed = old.values().filter(|peer| !new.contains_key(&peer.node));
        let removed: Vec<Arc<Peer>> = removed.cloned().collect();
        self.shared.peers.store(Arc::new(new));
        for peer in removed {
            peer.stop.cancel();
            peer.metrics.retire();
        }
        for peer in added {
            self.shared.tasks.spawn_essential("peer_link", connect::run(self.shared.clone(), peer));
        }
        drop(changing);
    }

    /// Returns the HTTP service to mount on the peer listener.
    pub(crate) fn service(&self) -> PeerService {
        PeerService {
            shared: self.shared.clone(),
            members: None,
            history: None,
            replicas: None,
            copies: None,
            entries: None,
        }
    }

    pub(crate) fn watermarks(&self) -> &Watermarks {
        &self.shared.watermarks
    }

    /// Returns true while `node` has a stream open to this node.
    pub(crate) fn has_inbound_stream(&self, node: NodeId) -> bool {
        self.shared.has_inbound_stream(node)
    }

    pub(crate) fn priorities(&self) -> &CopyPriorities {
        &self.shared.priorities
    }

    /// Returns the priority of the copy of `group` that this node receives.
    pub(crate) fn own_priority(&self, group: GroupId) -> Priority {
        self.shared.priorities.watch(group, Some(self.shared.config.node))
    }

    pub(crate) fn open_snapshots(&self) -> &OpenSnapshots {
        &self.shared.open_snapshots
    }

    /// Returns the throttle for catch-up data that this node receives.
    pub(crate) fn receive_throttle(&self) -> &Throttle {
        &self.shared.receive_throttle
    }

    /// Returns the throttle for catch-up data that this node sends.
    pub(crate) fn send_throttle(&self) -> &Arc<Throttle> {
        &self.shared.send_throttle
    }

    /// Returns the tracker of the snapshots and backfills that this node receives. The subject of a
    /// copy is its group, and its source is the ID of the sending node.
    pub(crate) fn copies(&self) -> &CopyTracker {
        &self.shared.copies
    }

    /// Sets the URL that this node advertises in its hello frames. Empty advertises none.
    pub(crate) fn set_own_url(&self, url: String) {
        self.shared.own_url.store(Arc::new(url));
    }

    /// Sets the response to `GET /peer/v1/identity`.
    pub(crate) fn set_identity(&self, identity: Value) {
        self.shared.identity.store(Arc::new(identity));
    }

    fn peer(&self, node: NodeId, url: String) -> Peer {
        Peer {
            node,
            outbox: Outbox::new(self.shared.config.outbox_bytes),
            meter: Mutex::default(),
            url: watch::Sender::new(url),
            retry: Notify::new(),
            stop: CancellationToken::new(),
            metrics: self.shared.metrics.peer(node),
        }
    }
}

#[cfg(test)]
mod tests;
