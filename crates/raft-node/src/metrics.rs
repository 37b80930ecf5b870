//! What the groups of a node count. Groups can be many, so no label names one.

use telemetry::metrics::{Counter, Family, Gauge, Histogram, Registry, SECONDS};

/// One per process.
#[derive(Clone)]
pub(crate) struct Metrics {
    /// The highest term of any group.
    pub(crate) term: Gauge,
    pub(crate) groups: Gauge,
    pub(crate) groups_led: Gauge,
    pub(crate) leader_changes: Counter,
    pub(crate) stalls: Counter,
    /// From the hand-over of a command until its reply is here, for those that were applied.
    pub(crate) proposal_seconds: Histogram,
    /// From the hand-over of a batch to the log until it is durable here.
    pub(crate) persist_seconds: Histogram,
    /// From the sending of entries until the peer has said that it has them on disk.
    pub(crate) append_seconds: Family<Histogram>,
    /// Entries of all groups led here that the peer is not known to have on disk.
    pub(crate) lag_entries: Family<Gauge>,
}

const PEER: &[&str] = &["peer"];

impl Metrics {
    pub(crate) fn new(registry: &Registry) -> Self {
        let gauge = |name: &str, help: &str| registry.gauge(name, help);
        Self {
            term: gauge("raft_term", "Highest term of any Raft group on this node."),
            groups: gauge("raft_groups", "Raft groups running on this node."),
            groups_led: gauge("raft_groups_led", "Raft groups that this node leads."),
            leader_changes: registry
                .counter("raft_leader_changes", "Leader changes seen in Raft groups on this node."),
            stalls: registry.counter(
                "raft_stalls",
                "Times that Raft timers ran late because of CPU starvation or a pause.",
            ),
            proposal_seconds: registry.histogram(
                "raft_proposal_seconds",
                "Time from proposing a command until it is committed and applied on this node.",
                SECONDS,
            ),
            persist_seconds: registry.histogram(
                "raft_persist_seconds",
                "Time to make a batch of writes durable in this node's log.",
                SECONDS,
            ),
            append_seconds: registry.histograms(
                "raft_append_seconds",
                "Time until the peer acknowledges appended entries as durable, sampled one append \
                 at a time.",
                PEER,
                SECONDS,
            ),
            lag_entries: registry.gauges(
                "raft_peer_lag_entries",
                "Entries that the peer has not acknowledged, over all Raft groups that this node \
                 leads.",
                PEER,
            ),
        }
    }
}
