//! Metrics of the driver.

use std::collections::BTreeMap;

use consensus::{AppendOutcome, GroupId, Index, Message, NodeId, Term};
use telemetry::metrics::Owner;
use tokio::sync::watch;
use tokio::time::{Duration, Instant};

use super::Driver;
use super::positions::is_sole_voter;
use crate::metrics::Metrics;

/// A sample that is not answered for so long was lost on the way.
const SAMPLE_LIFE: Duration = Duration::from_secs(10);
/// A timer that is later than this is a stall: some of them together are an election.
const LATE: Duration = Duration::from_millis(200);
/// Between two warnings about stalls.
const WARN_PERIOD: Duration = Duration::from_secs(10);
/// How often the peers' lag is looked at.
const LAG_PERIOD: Duration = Duration::from_secs(2);

/// Entries of the groups led here that a peer is not known to have on disk, all together. Of a peer that
/// this node leads nothing for, it knows none.
pub(crate) type Lags = BTreeMap<NodeId, u64>;

pub(super) struct Observed {
    pub(super) metrics: Metrics,
    term: Term,
    /// The one append to each peer whose answer is timed.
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

impl Observed {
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

    /// The driver was to look at its timers at `due`, and does so `now`. Other nodes take one that is
    /// late again and again for dead, and its own log would say nothing of it.
    pub(super) fn note_woken(&mut self, due: Instant, now: Instant) {
        let late = now.saturating_duration_since(due);
        if late < LATE {
            return;
        }
        self.metrics.stalls.inc();
        if self.stall_warned_at.is_none_or(|at| at + WARN_PERIOD < now) {
            self.stall_warned_at = Some(now);
            tracing::warn!(
                late_ms = late.as_millis() as u64,
                "Raft timers ran late because of CPU starvation or a pause; this can cause \
                 elections"
            );
        }
    }

    /// Something is sent to a peer.
    pub(super) fn note_sent(&mut self, to: NodeId, group: GroupId, message: &Message) {
        let Message::Append(append) = message else { return };
        let Some(last) = append.entries.last() else { return };
        let since = Instant::now();
        let is_free = self.samples.get(&to).is_none_or(|sample| sample.since + SAMPLE_LIFE < since);
        if is_free {
            self.samples.insert(to, Sample { group, index: last.index, since });
        }
    }

    /// A peer has said something.
    pub(super) fn note_received(&mut self, from: NodeId, group: GroupId, message: &Message) {
        let Message::AppendReply(reply) = message else { return };
        let AppendOutcome::Matched(matched) = reply.outcome else { return };
        let answers = |sample: &Sample| sample.group == group && sample.index <= matched;
        if self.samples.get(&from).is_some_and(answers)
            && let Some(sample) = self.samples.remove(&from)
            && let Some(owner) = self.peers.get(&from)
        {
            let histogram = owner.series(&self.metrics.append_seconds, &[&from.to_string()]);
            histogram.observe(sample.since.elapsed().as_secs_f64());
        }
    }
}

impl Driver {
    /// Figures that are looked at rather than counted.
    pub(super) fn look(&mut self, now: Instant) {
        if self.observed.lag_at.is_some_and(|at| now < at) {
            return;
        }
        self.observed.lag_at = Some(now + LAG_PERIOD);
        self.spans.expire(now);
        let node = self.multi.node();
        let is_sole_voter = self.multi.groups().any(|(_, raft)| is_sole_voter(raft, node));
        self.transport.watermarks().set_sole_voter(is_sole_voter);
        let (mut led, mut lags) = (0, Lags::new());
        for group in self.leadership.keys() {
            let Some(raft) = self.multi.group(*group).filter(|raft| raft.is_leader()) else {
                continue;
            };
            led += 1;
            for (node, lag) in raft.lags() {
                *lags.entry(node).or_default() += lag;
            }
        }
        let metrics = &self.observed.metrics;
        metrics.groups.set_count(self.leadership.len() as u64);
        metrics.groups_led.set_count(led);
        for (node, lag) in &lags {
            metrics.lag_entries.with(&[&node.to_string()]).set_count(*lag);
        }
        let before = self.observed.lags.send_replace(lags.clone());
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
        let mut observed = Observed::new(Metrics::new(&registry), watch::Sender::default());
        observed.set_peers([NodeId(2), NodeId(3)].into_iter());
        for (node, owner) in &observed.peers {
            owner.series(&observed.metrics.append_seconds, &[&node.to_string()]).observe(0.1);
        }
        observed.set_peers([NodeId(2)].into_iter());
        let metrics = registry.encode(Format::Prometheus);
        let has = |node| metrics.contains(&format!("peer=\"{}\"", NodeId(node)));
        assert_eq!((has(2), has(3)), (true, false), "{metrics}");
    }

    #[test]
    fn who_comes_late_is_counted() {
        let registry = Registry::default();
        let mut observed = Observed::new(Metrics::new(&registry), watch::Sender::default());
        let due = Instant::now();
        for late in [Duration::ZERO, LATE / 2, LATE, 5 * LATE] {
            observed.note_woken(due, due + late);
        }
        observed.note_woken(due + LATE, due);
        let metrics = registry.encode(Format::Prometheus);
        assert!(metrics.contains("raft_stalls_total 2\n"), "{metrics}");
    }
}
