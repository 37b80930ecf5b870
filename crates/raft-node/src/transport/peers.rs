//! Shared transport state: the peers and their inbound streams.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use arc_swap::ArcSwap;
use consensus::NodeId;
use mutex::Mutex;
use resilience::copy_progress::CopyTracker;
use serde_json::Value;
use storage::snapshot::SnapshotStore;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::config::TransportConfig;
use super::frame::Incoming;
use super::meter::LinkMeter;
use super::metrics::{Metrics, PeerMetrics};
use super::open_snapshots::OpenSnapshots;
use super::outbox::Outbox;
use super::priority::CopyPriorities;
use super::watermarks::Watermarks;
use crate::transport::throttle::Throttle;

/// The state that all parts of a transport share.
pub(super) struct Shared {
    pub(super) config: TransportConfig,
    pub(super) inbox: mpsc::Sender<Incoming>,
    pub(super) tasks: TaskTracker,
    pub(super) stop: CancellationToken,
    pub(super) metrics: Metrics,
    pub(super) peers: ArcSwap<BTreeMap<NodeId, Arc<Peer>>>,
    /// Wakes the driver when a link may accept more entries.
    pub(super) link_advanced: Notify,
    /// This node is behind a slow link.
    pub(super) is_slow: AtomicBool,
    /// Streams that peers have opened, by sender.
    pub(super) inbound: Mutex<BTreeMap<NodeId, Inbound>>,
    /// The last logged rejection of each sender.
    pub(super) mismatches: Mutex<BTreeMap<NodeId, String>>,
    pub(super) snapshots: Arc<SnapshotStore>,
    pub(super) open_snapshots: OpenSnapshots,
    pub(super) priorities: CopyPriorities,
    /// Limits the concurrent snapshot and backfill responses.
    pub(super) snapshot_permits: Arc<Semaphore>,
    /// Further permits for the copies that a quorum waits for, which throttled ones cannot take.
    pub(super) urgent_permits: Arc<Semaphore>,
    /// Further permits for small responses, which must not wait for large ones.
    pub(super) small_permits: Arc<Semaphore>,
    /// Bandwidth limits for replica catch-up.
    pub(super) receive_throttle: Throttle,
    pub(super) send_throttle: Arc<Throttle>,
    /// The snapshots and backfills that this node is receiving.
    pub(super) copies: CopyTracker,
    /// The response to `GET /peer/v1/identity`.
    pub(super) identity: ArcSwap<Value>,
    /// The peer URL that this node advertises.
    pub(super) own_url: ArcSwap<String>,
    pub(super) watermarks: Arc<Watermarks>,
    pub(super) overrides: Mutex<super::overrides::Overrides>,
}

/// Maximum number of remembered rejections. Callers choose their node IDs.
const MISMATCHES_MAX: usize = 64;

/// The outbound state of one peer.
pub(super) struct Peer {
    pub(super) node: NodeId,
    pub(super) outbox: Outbox,
    pub(super) meter: Mutex<LinkMeter>,
    pub(super) url: watch::Sender<String>,
    /// Cuts the reconnect backoff short.
    pub(super) retry: Notify,
    /// Cancelled when the peer is removed.
    pub(super) stop: CancellationToken,
    pub(super) metrics: PeerMetrics,
}

/// A stream that a peer has opened.
pub(super) struct Inbound {
    /// Distinguishes this stream from a newer one of the same peer.
    pub(super) number: u64,
    pub(super) superseded: CancellationToken,
}

impl Shared {
    pub(super) fn peer(&self, node: NodeId) -> Option<Arc<Peer>> {
        self.peers.load().get(&node).cloned()
    }

    /// Returns a permit for a snapshot or backfill response, unless too many are in progress.
    /// `bytes` estimates the size of the response.
    pub(super) fn transfer_permit(
        &self,
        is_urgent: bool,
        bytes: impl FnOnce() -> u64,
    ) -> Option<OwnedSemaphorePermit> {
        if let Ok(permit) = self.snapshot_permits.clone().try_acquire_owned() {
            return Some(permit);
        }
        if bytes() <= super::SMALL_COPY_BYTES
            && let Ok(permit) = self.small_permits.clone().try_acquire_owned()
        {
            return Some(permit);
        }
        if is_urgent { self.urgent_permits.clone().try_acquire_owned().ok() } else { None }
    }

    /// Returns true if `node` has an inbound stream, from which frames may still arrive.
    pub(super) fn has_inbound_stream(&self, node: NodeId) -> bool {
        self.inbound.lock().contains_key(&node)
    }

    /// Registers an inbound stream and cancels any older one from the same peer.
    pub(super) fn begin_inbound(&self, node: NodeId, number: u64) -> CancellationToken {
        let superseded = CancellationToken::new();
        let inbound = Inbound { number, superseded: superseded.clone() };
        let mut all = self.inbound.lock();
        if let Some(older) = all.insert(node, inbound) {
            older.superseded.cancel();
        }
        drop(all);
        self.retry(node);
        superseded
    }

    pub(super) fn end_inbound(&self, node: NodeId, number: u64) {
        let mut all = self.inbound.lock();
        if all.get(&node).is_some_and(|inbound| inbound.number == number) {
            all.remove(&node);
        }
        drop(all);
        self.retry(node);
    }

    /// Logs a rejected stream, unless the sender's previous rejection had the same reason.
    pub(super) fn report_mismatch(&self, from: NodeId, detail: &str) {
        let mut logged = self.mismatches.lock();
        if logged.get(&from).is_some_and(|logged| logged == detail) {
            return;
        }
        if logged.len() < MISMATCHES_MAX {
            logged.insert(from, detail.to_owned());
            tracing::warn!(peer = %from, detail, "rejected a peer connection");
        }
    }

    /// Retries the connection to `node` now, because its inbound stream has opened or closed.
    fn retry(&self, node: NodeId) {
        if let Some(peer) = self.peer(node) {
            peer.retry.notify_waiters();
        }
    }
}
