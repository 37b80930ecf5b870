//! Raft metrics of a node. There can be thousands of groups, so no label identifies one.

use telemetry::metrics::{Counter, Family, Gauge, Histogram, Registry, SECONDS};

/// Metric handles, one set per process.
#[derive(Clone)]
pub(crate) struct Metrics {
    /// The highest term of any group.
    pub(crate) term: Gauge,
    pub(crate) groups: Gauge,
    pub(crate) groups_led: Gauge,
    pub(crate) leader_changes: Counter,
    pub(crate) stalls: Counter,
    /// Latency from proposal to reply, for applied commands.
    pub(crate) proposal_seconds: Histogram,
    /// Latency from WAL submission to durability.
    pub(crate) persist_seconds: Histogram,
    /// Latency from sending entries to the peer's acknowledgement.
    pub(crate) append_seconds: Family<Histogram>,
    /// Unacknowledged entries per peer, over all groups that this node leads.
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
