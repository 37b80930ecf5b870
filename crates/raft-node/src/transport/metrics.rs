//! Per-peer transport metrics. The label is the node ID, of which a cluster has few.

use std::sync::Arc;

use consensus::NodeId;
use telemetry::metrics::{Counter, Family, Gauge, Owner, Registry};

const LABELS: &[&str] = &["peer"];

#[derive(Clone)]
pub(super) struct Metrics {
    connected: Family<Gauge>,
    connects: Family<Counter>,
    failures: Family<Counter>,
    sent_bytes: Family<Counter>,
    sent_frames: Family<Counter>,
    sent_messages: Family<Counter>,
    received_bytes: Family<Counter>,
    received_frames: Family<Counter>,
    received_messages: Family<Counter>,
    dropped_messages: Family<Counter>,
    unknown_messages: Family<Counter>,
    snapshot_sent_bytes: Family<Counter>,
    snapshot_received_bytes: Family<Counter>,
}

/// The handles of one peer. Its series exist while the sender or an inbound stream holds them.
#[derive(Clone, Debug)]
pub(super) struct PeerMetrics {
    owner: Arc<Owner>,
    pub(super) connected: Gauge,
    pub(super) connects: Counter,
    pub(super) failures: Counter,
    pub(super) sent_bytes: Counter,
    pub(super) sent_frames: Counter,
    pub(super) sent_messages: Counter,
    pub(super) received_bytes: Counter,
    pub(super) received_frames: Counter,
    pub(super) received_messages: Counter,
    pub(super) dropped_messages: Counter,
    pub(super) unknown_messages: Counter,
    pub(super) snapshot_sent_bytes: Counter,
    pub(super) snapshot_received_bytes: Counter,
}

impl Metrics {
    pub(super) fn new(registry: &Registry) -> Self {
        let counters = |name: &str, help: &str| registry.counters(name, help, LABELS);
        Self {
            connected: registry.gauges(
                "raft_peer_connected",
                "1 if the stream to the peer is open, otherwise 0.",
                LABELS,
            ),
            connects: counters("raft_peer_connects", "Streams opened to the peer."),
            failures: counters(
                "raft_peer_failures",
                "Streams to the peer that failed to open or broke.",
            ),
            sent_bytes: counters("raft_peer_sent_bytes", "Bytes sent to the peer."),
            sent_frames: counters("raft_peer_sent_frames", "Frames sent to the peer."),
            sent_messages: counters("raft_peer_sent_messages", "Messages sent to the peer."),
            received_bytes: counters("raft_peer_received_bytes", "Bytes received from the peer."),
            received_frames: counters(
                "raft_peer_received_frames",
                "Frames received from the peer.",
            ),
            received_messages: counters(
                "raft_peer_received_messages",
                "Messages received from the peer.",
            ),
            dropped_messages: counters(
                "raft_peer_dropped_messages",
                "Messages dropped because the send queue for the peer was full.",
            ),
            unknown_messages: counters(
                "raft_peer_unknown_messages",
                "Messages skipped because they come from a newer release.",
            ),
            snapshot_sent_bytes: counters(
                "raft_peer_snapshot_sent_bytes",
                "Snapshot bytes sent to the peer.",
            ),
            snapshot_received_bytes: counters(
                "raft_peer_snapshot_received_bytes",
                "Snapshot bytes received from the peer.",
            ),
        }
    }

    pub(super) fn peer(&self, node: NodeId) -> PeerMetrics {
        let id = node.to_string();
        let label = [id.as_str()];
        let owner = Arc::new(Owner::default());
        PeerMetrics {
            connected: owner.series(&self.connected, &label),
            connects: owner.series(&self.connects, &label),
            failures: owner.series(&self.failures, &label),
            sent_bytes: owner.series(&self.sent_bytes, &label),
            sent_frames: owner.series(&self.sent_frames, &label),
            sent_messages: owner.series(&self.sent_messages, &label),
            received_bytes: owner.series(&self.received_bytes, &label),
            received_frames: owner.series(&self.received_frames, &label),
            received_messages: owner.series(&self.received_messages, &label),
            dropped_messages: owner.series(&self.dropped_messages, &label),
            unknown_messages: owner.series(&self.unknown_messages, &label),
            snapshot_sent_bytes: owner.series(&self.snapshot_sent_bytes, &label),
            snapshot_received_bytes: owner.series(&self.snapshot_received_bytes, &label),
            owner,
        }
    }
}

impl PeerMetrics {
    /// Removes the series of a peer that has left, unless it still has a stream open to this node.
    pub(super) fn retire(&self) {
        self.owner.retire();
    }
}
