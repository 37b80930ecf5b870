//! The other brokers, and the state of the link with each.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use consensus::NodeId;
use mutex::Mutex;
use tokio::sync::{SetOnce, mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::frame::Status;
use super::handshake::Connection;
use super::metrics::PeerMetrics;
use super::outbox::Outbox;

/// A broker with which this broker has a link.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerStatus {
    pub node: NodeId,
    pub name: String,
    /// The `host:port` at which clients reach its listener for live subjects, if it has one.
    pub address: Option<String>,
    /// It has started a graceful shutdown.
    pub is_draining: bool,
}

/// The part of a peer's state that outlasts its connections.
pub(super) struct PeerEntry {
    pub(super) node: NodeId,
    pub(super) url: watch::Sender<String>,
    /// Passes the connections that the peer has dialed to its connector.
    pub(super) accepted: mpsc::Sender<Connection>,
    /// Cancelled when the peer is removed or this broker stops.
    pub(super) stop: CancellationToken,
    pub(super) metrics: Arc<PeerMetrics>,
    /// The total of dropped messages at the last call of [`Self::take_new_drops`].
    pub(super) known_drops: AtomicU64,
}

impl PeerEntry {
    /// Returns the number of messages that were dropped since the last call.
    pub(super) fn take_new_drops(&self) -> u64 {
        let total = self.metrics.dropped_messages.get();
        total.saturating_sub(self.known_drops.swap(total, Ordering::Relaxed))
    }
}

struct PeerState {
    entry: Arc<PeerEntry>,
    /// The outbox of the open link.
    outbox: Option<Arc<Outbox>>,
    /// The peer's last status on that link.
    status: Option<PeerStatus>,
    /// A starting broker still waits for this peer's interest.
    is_awaited: bool,
}

type Peers = BTreeMap<NodeId, PeerState>;

#[derive(Default)]
pub(super) struct PeerTable {
    peers: Mutex<Peers>,
    /// The statuses of the linked brokers, in the order of their IDs.
    pub(super) linked: watch::Sender<Vec<PeerStatus>>,
    /// Set once this broker no longer waits for the interest of any peer.
    pub(super) started: SetOnce<()>,
}

impl PeerTable {
    /// Makes the table match the result of `urls`, which is read under the lock so that concurrent calls
    /// apply in order. Calls `add` for each new peer, and stops each removed one.
    pub(super) fn set_peers(
        &self,
        urls: impl Fn() -> BTreeMap<NodeId, String>,
        add: impl Fn(NodeId, String) -> Arc<PeerEntry>,
    ) {
        let mut peers = self.peers.lock();
        let urls = urls();
        for removed in peers.values().filter(|peer| !urls.contains_key(&peer.entry.node)) {
            removed.entry.stop.cancel();
            removed.entry.metrics.owner.retire();
        }
        peers.retain(|node, _| urls.contains_key(node));
        for (node, url) in urls {
            if let Some(peer) = peers.get(&node) {
                peer.entry.url.send_replace(url);
            } else {
                let entry = add(node, url);
                peers.insert(
                    node,
                    PeerState { entry, outbox: None, status: None, is_awaited: true },
                );
            }
        }
        self.publish(&peers);
    }

    pub(super) fn entry(&self, node: NodeId) -> Option<Arc<PeerEntry>> {
        self.peers.lock().get(&node).map(|peer| peer.entry.clone())
    }

    pub(super) fn outbox(&self, node: NodeId) -> Option<Arc<Outbox>> {
        self.peers.lock().get(&node)?.outbox.clone()
    }

    /// Returns each link with unconfirmed interest, and the count that it must confirm.
    pub(super) fn unconfirmed(&self) -> Vec<(Arc<Outbox>, u64)> {
        let mut unconfirmed = Vec::new();
        for outbox in self.peers.lock().values().filter_map(|peer| peer.outbox.as_ref()) {
            if let Some(count) = outbox.unconfirmed_interest() {
                unconfirmed.push((outbox.clone(), count));
            }
        }
        unconfirmed
    }

    pub(super) fn mark_open(&self, entry: &PeerEntry, outbox: Arc<Outbox>) {
        self.update(entry, |peer| peer.outbox = Some(outbox));
    }

    pub(super) fn mark_closed(&self, entry: &PeerEntry) {
        self.update(entry, |peer| {
            peer.outbox = None;
            peer.status = None;
        });
    }

    /// Records that the peer has sent its complete interest, or that none is to be expected.
    pub(super) fn stop_awaiting(&self, entry: &PeerEntry) {
        self.update(entry, |peer| peer.is_awaited = false);
    }

    pub(super) fn set_status(&self, entry: &PeerEntry, name: &str, status: Status) {
        let Status { address, is_draining } = status;
        let status = PeerStatus { node: entry.node, name: name.to_owned(), address, is_draining };
        self.update(entry, |peer| peer.status = Some(status));
    }

    /// Ends the wait of a starting broker.
    pub(super) fn mark_started(&self) {
        // This fails only if the wait has already ended.
        let _ = self.started.set(());
    }

    /// Ignores the entry of a removed peer, even if that peer has been added again.
    fn update(&self, entry: &PeerEntry, change: impl FnOnce(&mut PeerState)) {
        let mut peers = self.peers.lock();
        if let Some(peer) = peers.get_mut(&entry.node)
            && std::ptr::eq(&*peer.entry, entry)
        {
            change(peer);
            self.publish(&peers);
        }
    }

    fn publish(&self, peers: &Peers) {
        let linked: Vec<_> = peers.values().filter_map(|peer| peer.status.clone()).collect();
        if *self.linked.borrow() != linked {
            self.linked.send_replace(linked);
        }
        if !peers.values().any(|peer| peer.is_awaited) {
            self.mark_started();
        }
    }
}
