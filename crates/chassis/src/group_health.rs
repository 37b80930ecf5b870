//! Publishes the degraded Raft groups that a service finds, as gauges and health notices.
//!
//! They do not affect readiness, because another node would not serve such a group any better.

use std::collections::BTreeMap;
use std::sync::Arc;

use mutex::Mutex;
use telemetry::metrics::{Gauge, Registry};
use tokio::time::{Duration, Instant};

use crate::health::Health;

/// A condition is published once it has lasted this long, which hides ordinary elections.
const MIN_DURATION: Duration = Duration::from_secs(2);
/// Interval between samples while all groups are healthy.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval while groups are degraded, so that their recovery shows promptly.
const DEGRADED_INTERVAL: Duration = Duration::from_millis(100);
/// Limits the share of time spent on sampling to one part in this many, up to [`MAX_INTERVAL`].
const DUTY_CYCLE: u32 = 200;
const MAX_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of groups that a notice names.
const MAX_LISTED: usize = 5;

/// A way in which a group is degraded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Condition {
    /// The group has no leader, and so accepts no writes.
    Leaderless,
    /// A replica is missing, unreachable or behind.
    UnderReplicated,
    /// A replica is corrupt.
    Corrupt,
}

/// The gauges and notices of one process.
pub struct GroupHealth {
    outputs: [Output; 3],
    /// The time at which each group, by name, was first seen in a condition.
    since: BTreeMap<(Condition, String), Instant>,
    sample_started: Instant,
}

struct Output {
    condition: Condition,
    label: &'static str,
    gauge: Gauge,
    notice: Arc<Mutex<Result<(), String>>>,
}

impl GroupHealth {
    /// Registers the gauges and notices.
    #[must_use]
    pub fn new(metrics: &Registry, health: &Health) -> Self {
        let output = |condition, name: &str, label, gauge| {
            let notice = Arc::new(Mutex::new(Ok(())));
            let state = Arc::clone(&notice);
            health.notice(name, move || state.lock().clone());
            Output { condition, label, gauge, notice }
        };
        let leaderless = metrics
            .gauge("raft_groups_leaderless", "Raft groups without a leader, as seen by this node.");
        let under_replicated = metrics.gauge(
            "raft_groups_under_replicated",
            "Raft groups with a missing, unreachable or lagging replica, as seen by this node.",
        );
        let corrupt = metrics.gauge(
            "raft_groups_corrupt",
            "Raft groups with a corrupt replica, as seen by this node.",
        );
        let outputs = [
            output(Condition::Leaderless, "groups_leaderless", "no leader", leaderless),
            output(
                Condition::UnderReplicated,
                "groups_under_replicated",
                "under-replicated",
                under_replicated,
            ),
            output(Condition::Corrupt, "groups_corrupt", "corrupt replica", corrupt),
        ];
        Self { outputs, since: BTreeMap::new(), sample_started: Instant::now() }
    }

    /// Publishes a sample, which names each degraded group, and waits until the next one is due.
    pub async fn publish(&mut self, degraded: Vec<(Condition, String)>) {
        let now = Instant::now();
        let before = std::mem::take(&mut self.since);
        for key in degraded {
            let since = before.get(&key).copied().unwrap_or(now);
            self.since.insert(key, since);
        }
        for Output { condition, label, gauge, notice } in &self.outputs {
            let mut names = Vec::new();
            for ((group_condition, name), since) in &self.since {
                if group_condition == condition && now - *since >= MIN_DURATION {
                    names.push(name.as_str());
                }
            }
            gauge.set_count(names.len() as u64);
            let (listed, omitted) = names.split_at(names.len().min(MAX_LISTED));
            *notice.lock() = match omitted.len() {
                _ if names.is_empty() => Ok(()),
                0 => Err(format!("{label}: {}", listed.join(", "))),
                more => Err(format!("{label}: {} and {more} more", listed.join(", "))),
            };
        }
        let min = if self.since.is_empty() { IDLE_INTERVAL } else { DEGRADED_INTERVAL };
        let interval = (self.sample_started.elapsed() * DUTY_CYCLE).clamp(min, MAX_INTERVAL);
        tokio::time::sleep(interval).await;
        self.sample_started = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use telemetry::metrics::Format;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_lasting_condition_is_published_and_node_stays_ready() {
        let metrics = Registry::default();
        let health = Health::default();
        let mut groups = GroupHealth::new(&metrics, &health);
        let notice = || health.findings().into_iter().find_map(|finding| finding.failure);
        let sample = |count| (0..count).map(|n| (Condition::Leaderless, format!("g{n}"))).collect();
        groups.publish(sample(7)).await;
        assert_eq!(notice(), None);
        tokio::time::sleep(MIN_DURATION).await;
        groups.publish(sample(9)).await;
        assert_eq!(notice().unwrap(), "no leader: g0, g1, g2, g3, g4 and 2 more");
        assert!(metrics.encode(Format::Prometheus).contains("raft_groups_leaderless 7"));
        assert!(health.is_ready());
        groups.publish(sample(0)).await;
        assert_eq!(notice(), None);
    }
}
