//! Metrics of the driver.

use std::collections::BTreeMap;

use consensus::{AppendOutcome, GroupId, Index, Message, NodeId, Term};
use telemetry::metrics::Owner;
use tokio::sync::watch;
use tokio::time::{Duration, Instant};

use super::Driver;
use super::positions::is_sole_voter;
use crate::metrics::Metrics;

/// An append that is not acknowledged within this time counts as lost and is no longer timed.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(10);
/// A timer that fires later than this counts as a stall. Several stalls can cause an election.
const STALL_DELAY: Duration = Duration::from_millis(200);
/// Minimum interval between stall warnings.
const WARN_INTERVAL: Duration = Duration::from_secs(10);
/// Interval at which the gauges are updated.
const GAUGE_INTERVAL: Duration = Duration::from_secs(2);

/// Unacknowledged entries per follower, summed over the groups that this node leads.
pub(crate) type Lags = BTreeMap<NodeId, u64>;

pub(super) struct DriverMetrics {
    pub(super) metrics: Metrics,
    term: Term,
    /// The append that is being timed for each peer.
    samples: BTreeMap<NodeId, Sample>,
    /// The owners of the current peers' series.
    peers: BTreeMap<NodeId, Owner>,
    lag_at: Option<Instant>,
    stall_warned_at: Option<Instant>,
    lags: watch::Sender<Lags>,
}

struct Sample {
    group: GroupId,
    index: Index,
    since: Instant,
}

impl DriverMetrics {
    pub(super) fn new(metrics: Metrics, lags: watch::Sender<Lags>) -> Self {
        Self {
            metrics,
            term: Term::default(),
            samples: BTreeMap::new(),
            peers: BTreeMap::new(),
            lag_at: None,
            stall_warned_at: None,
            lags,
        }
    }

    /// Sets the nodes that are measured, and removes the series of all others.
    pub(super) fn set_peers(&mut self, nodes: impl Iterator<Item = NodeId>) {
        let mut before = std::mem::take(&mut self.peers);
        self.peers = nodes.map(|node| (node, before.remove(&node).unwrap_or_default())).collect();
        self.samples.retain(|node, _| self.peers.contains_key(node));
    }

    pub(super) fn note_leader(&mut self, term: Term, is_new: bool) {
        if is_new {
            self.metrics.leader_changes.inc();
        }
        self.term = self.term.max(term);
        self.metrics.term.set_count(self.term.0);
    }

    /// Records a stall if the driver woke too long after `due`. Peers consider a stalling node
    /// dead, and nothing else in its log would explain why.
    pub(super) fn note_woken(&mut self, due: Instant, now: Instant) {
        let late = now.saturating_duration_since(due);
        if late < STALL_DELAY {
            return;
        }
        self.metrics.stalls.inc();
        if self.stall_warned_at.is_none_or(|at| at + WARN_INTERVAL < now) {
            self.stall_warned_at = Some(now);
            tracing::warn!(
                late_ms = late.as_millis() as u64,
                "Raft timers ran late because of CPU starvation or a pause; this can cause \
                 elections"
            );
        }
    }

    /// Starts timing an append, unless one to the same peer is already being timed.
    pub(super) fn note_sent(&mut self, to: NodeId, group: GroupId, message: &Message) {
        let Message::Append(append) = message else { return };
        let Some(last) = append.entries.last() else { return };
        let since = Instant::now();
        let is_free =
            self.samples.get(&to).is_none_or(|sample| sample.since + SAMPLE_TIMEOUT < since);
        if is_free {
            self.samples.insert(to, Sample { group, index: last.index, since });
        }
    }

    /// Records the latency of the timed append if `message` acknowledges it.
    pub(super) fn note_received(&mut self, from: NodeId, group: GroupId, message: &Message) {
        let Message::AppendReply(reply) = message else { return };
        let AppendOutcome::Matched(matched) = reply.outcome else { return };
        let is_acknowledged = |sample: &Sample| sample.group == group && sample.index <= matched;
        if self.samples.get(&from).is_some_and(is_acknowledged)
            && let Some(sample) = self.samples.remove(&from)
            && let Some(owner) = self.peers.get(&from)
        {
            let histogram = owner.series(&self.metrics.append_seconds, &[&from.to_string()]);
            histogram.observe(sample.since.elapsed().as_secs_f64());
        }
    }
}

impl Driver {
    /// Updates the gauges, expires spans and refreshes the sole-voter flag, once per
    /// [`GAUGE_INTERVAL`].
    pub(super) fn update_gauges(&mut self, now: Instant) {
        if self.driver_metrics.lag_at.is_some_and(|at| now < at) {
            return;
        }
        self.driver_metrics.lag_at = Some(now + GAUGE_INTERVAL);
        self.spans.expire(now);
        let node = self.multi.node();
        let is_sole_voter = self.multi.groups().any(|(_, raft)| is_sole_voter(raft, node));
        self.transport.watermarks().set_sole_voter(is_sole_voter);
        let mut led = 0;
        let mut lags = Lags::new();
        for group in self.leadership.keys() {
            let Some(raft) = self.multi.group(*group).filter(|raft| raft.is_leader()) else {
                continue;
            };
            led += 1;
            for (node, lag) in raft.lags() {
                *lags.entry(node).or_default() += lag;
            }
        }
        let metrics = &self.driver_metrics.metrics;
        metrics.groups.set_count(self.leadership.len() as u64);
        metrics.groups_led.set_count(led);
        for (node, lag) in &lags {
            metrics.lag_entries.with(&[&node.to_string()]).set_count(*lag);
        }
        let before = self.driver_metrics.lags.send_replace(lags.clone());
        for gone in before.keys().filter(|node| !lags.contains_key(node)) {
            metrics.lag_entries.remove(&[&gone.to_string()]);
        }
    }
}

#[cfg(test)]
mod tests {
    use telemetry::metrics::{Format, Registry};

    use super::*;

    #[test]
    fn append_series_of_removed_peer_is_dropped() {
        let registry = Registry::default();
        let mut driver_metrics =
            DriverMetrics::new(Metrics::new(&registry), watch::Sender::default());
        driver_metrics.set_peers([NodeId(2), NodeId(3)].into_iter());
        for (node, owner) in &driver_metrics.peers {
            owner.series(&driver_metrics.metrics.append_seconds, &[&node.to_string()]).observe(0.1);
        }
        driver_metrics.set_peers([NodeId(2)].into_iter());
        let metrics = registry.encode(Format::Prometheus);
        let has = |node| metrics.contains(&format!("peer=\"{}\"", NodeId(node)));
        assert_eq!((has(2), has(3)), (true, false), "{metrics}");
    }

    #[test]
    fn late_timer_counts_as_stall() {
        let registry = Registry::default();
        let mut driver_metrics =
            DriverMetrics::new(Metrics::new(&registry), watch::Sender::default());
        let due = Instant::now();
        for late in [Duration::ZERO, STALL_DELAY / 2, STALL_DELAY, 5 * STALL_DELAY] {
            driver_metrics.note_woken(due, due + late);
        }
        driver_metrics.note_woken(due + STALL_DELAY, due);
        let metrics = registry.encode(Format::Prometheus);
        assert!(metrics.contains("raft_stalls_total 2\n"), "{metrics}");
    }
}
