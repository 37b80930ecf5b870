//! The counter of each consumer group's rebalances.
//!
//! A broker does not learn when a group is deleted or moves to another coordinator, so a series is
//! removed some time after the last rebalance instead.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use mutex::Mutex;
use telemetry::metrics::{Counter, Family, MAX_SERIES, Registry};
use tokio::time::Instant;

/// The time for which a series outlasts the last rebalance of its group.
const RETENTION: Duration = Duration::from_secs(3_600);

pub(crate) struct Rebalances {
    counters: Family<Counter>,
    /// The time of the last rebalance of each group that has a series.
    last_rebalances: Mutex<HashMap<String, Instant>>,
}

impl Rebalances {
    pub(crate) fn register(registry: &Registry) -> Arc<Self> {
        let counters = registry.counters(
            "messaging_quartet_consumer_group_rebalances",
            "Rebalances of a Kafka consumer group; a series ends an hour after the last one",
            &["messaging_consumer_group_name"],
        );
        let rebalances = Arc::new(Self { counters, last_rebalances: Mutex::default() });
        let expiring = Arc::clone(&rebalances);
        registry.before_encoding(move || expiring.expire(Instant::now()));
        rebalances
    }

    pub(crate) fn count(&self, group: &str, now: Instant) {
        let mut last_rebalances = self.last_rebalances.lock();
        self.counters.with(&[group]).inc();
        if last_rebalances.len() < MAX_SERIES || last_rebalances.contains_key(group) {
            last_rebalances.insert(group.to_owned(), now);
        }
    }

    fn expire(&self, now: Instant) {
        self.last_rebalances.lock().retain(|group, last_rebalance| {
            let is_recent = now.saturating_duration_since(*last_rebalance) < RETENTION;
            if !is_recent {
                self.counters.remove(&[group]);
            }
            is_recent
        });
    }
}

#[cfg(test)]
mod tests {
    use telemetry::metrics::Format;

    use super::*;

    #[test]
    fn series_is_removed_an_hour_after_last_rebalance() {
        let registry = Registry::default();
        let rebalances = Rebalances::register(&registry);
        let start = Instant::now();
        rebalances.count("quiet", start);
        rebalances.count("busy", start);
        rebalances.count("busy", start + RETENTION / 2);
        rebalances.expire(start + RETENTION);
        let text = registry.encode(Format::Prometheus);
        assert!(text.contains("=\"busy\"} 2\n") && !text.contains("quiet"), "{text}");
    }
}
