//! Per-peer link metrics. The label is the node ID, as in the metrics of the Raft transport.

use consensus::NodeId;
use telemetry::metrics::{Counter, Family, Gauge, Owner, Registry};

const LABELS: &[&str] = &["peer"];

pub(super) struct LinkMetrics {
    connected: Family<Gauge>,
    buffered_bytes: Family<Gauge>,
    connects: Family<Counter>,
    sent_messages: Family<Counter>,
    sent_bytes: Family<Counter>,
    received_messages: Family<Counter>,
    received_bytes: Family<Counter>,
    dropped_messages: Family<Counter>,
}

/// The series of one peer.
pub(super) struct PeerMetrics {
    pub(super) owner: Owner,
    pub(super) connected: Gauge,
    pub(super) buffered_bytes: Gauge,
    pub(super) connects: Counter,
    pub(super) sent_messages: Counter,
    pub(super) sent_bytes: Counter,
    pub(super) received_messages: Counter,
    pub(super) received_bytes: Counter,
    pub(super) dropped_messages: Counter,
}

impl LinkMetrics {
    pub(super) fn new(registry: &Registry) -> Self {
        let counters = |name: &str, help: &str| registry.counters(name, help, LABELS);
        Self {
            connected: registry.gauges(
                "messaging_quartet_live_link_connected",
                "1 if the live link to the peer is open and has its interest, otherwise 0",
                LABELS,
            ),
            buffered_bytes: registry.gauges(
                "messaging_quartet_live_link_buffered_bytes",
                "Bytes that wait to be written to the live link",
                LABELS,
            ),
            connects: counters(
                "messaging_quartet_live_link_connects",
                "Live links opened with the peer",
            ),
            sent_messages: counters(
                "messaging_quartet_live_link_sent_messages",
                "Live messages sent to the peer",
            ),
            sent_bytes: counters(
                "messaging_quartet_live_link_sent_bytes",
                "Bytes sent on the live link",
            ),
            received_messages: counters(
                "messaging_quartet_live_link_received_messages",
                "Live messages received from the peer",
            ),
            received_bytes: counters(
                "messaging_quartet_live_link_received_bytes",
                "Bytes received on the live link",
            ),
            dropped_messages: counters(
                "messaging_quartet_live_link_dropped_messages",
                "Live messages dropped because the link was full, or closed before it had sent them",
            ),
        }
    }

    pub(super) fn peer(&self, node: NodeId) -> PeerMetrics {
        let id = node.to_string();
        let label = [id.as_str()];
        let owner = Owner::default();
        PeerMetrics {
            connected: owner.series(&self.connected, &label),
            buffered_bytes: owner.series(&self.buffered_bytes, &label),
            connects: owner.series(&self.connects, &label),
            sent_messages: owner.series(&self.sent_messages, &label),
            sent_bytes: owner.series(&self.sent_bytes, &label),
            received_messages: owner.series(&self.received_messages, &label),
            received_bytes: owner.series(&self.received_bytes, &label),
            dropped_messages: owner.series(&self.dropped_messages, &label),
            owner,
        }
    }
}
