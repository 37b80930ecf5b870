//! Message rates, from the change of a queue's counters between two requests to this broker.
//!
//! A queue therefore costs nothing while no client watches it, and the first request has no rates.

use std::collections::BTreeMap;

use broker_core::queues::QueueStats;
use messaging::ids::Millis;
use mutex::Mutex;
use serde::Serialize;
use utoipa::ToSchema;

/// The shortest period of a rate, as in RabbitMQ. Requests within it get the previous rates.
const MIN_PERIOD_MS: u64 = 5_000;
/// The longest period of a rate. An older sample says little about the present, and is dropped.
const MAX_PERIOD_MS: u64 = 600_000;

/// Totals since the creation of the queue, and their rates. A rate covers the time since an earlier
/// request to the same broker, which is 5 seconds to 10 minutes ago. Without one, the rates are absent.
#[derive(Clone, Copy, Debug, Default, Serialize, ToSchema)]
#[serde(default)]
#[schema(as = RabbitMqMessageStats)]
pub(super) struct MessageStats {
    /// Stored messages.
    publish: u64,
    /// Deliveries, except those that have ended without an ack or a redelivery.
    deliver_get: u64,
    /// Acknowledged messages.
    ack: u64,
    /// Deliveries that were not the first of their message.
    redeliver: u64,
    /// The rate of `publish`.
    #[serde(skip_serializing_if = "Option::is_none")]
    publish_details: Option<Rate>,
    /// The rate of `deliver_get`.
    #[serde(skip_serializing_if = "Option::is_none")]
    deliver_get_details: Option<Rate>,
    /// The rate of `ack`.
    #[serde(skip_serializing_if = "Option::is_none")]
    ack_details: Option<Rate>,
    /// The rate of `redeliver`.
    #[serde(skip_serializing_if = "Option::is_none")]
    redeliver_details: Option<Rate>,
}

/// The growth of a total.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, ToSchema)]
#[serde(default)]
#[schema(as = RabbitMqRate)]
struct Rate {
    /// Messages per second.
    rate: f64,
}

impl MessageStats {
    fn totals(stats: &QueueStats) -> Self {
        let counters = &stats.counters;
        let in_flight: u64 = stats.depths.iter().map(|depth| depth.in_flight).sum();
        Self {
            publish: counters.sent,
            deliver_get: counters.acked + counters.redelivered + in_flight,
            ack: counters.acked,
            redeliver: counters.redelivered,
            ..Self::default()
        }
    }

    fn with_rates_since(self, earlier: &Self, period_ms: u64) -> Self {
        let rate = |total: u64, earlier: u64| {
            Some(Rate { rate: total.saturating_sub(earlier) as f64 * 1_000.0 / period_ms as f64 })
        };
        Self {
            publish_details: rate(self.publish, earlier.publish),
            deliver_get_details: rate(self.deliver_get, earlier.deliver_get),
            ack_details: rate(self.ack, earlier.ack),
            redeliver_details: rate(self.redeliver, earlier.redeliver),
            ..self
        }
    }

    const fn with_rates_of(self, other: &Self) -> Self {
        Self {
            publish_details: other.publish_details,
            deliver_get_details: other.deliver_get_details,
            ack_details: other.ack_details,
            redeliver_details: other.redeliver_details,
            ..self
        }
    }
}

/// The last sample of each queue that a client has requested recently.
#[derive(Default)]
pub(super) struct RateSampler(Mutex<Samples>);

#[derive(Default)]
struct Samples {
    /// A re-created queue has another group, and therefore starts without a sample.
    by_group: BTreeMap<u64, Sample>,
    pruned_at: Millis,
}

struct Sample {
    taken_at: Millis,
    stats: MessageStats,
}

impl RateSampler {
    /// Returns the totals and rates of the queue with this group ID.
    pub(super) fn observe(&self, group: u64, stats: &QueueStats, now: Millis) -> MessageStats {
        let mut samples = self.0.lock();
        let age = |sample: &Sample| now.saturating_sub(sample.taken_at);
        if now.saturating_sub(samples.pruned_at) > MAX_PERIOD_MS {
            samples.by_group.retain(|_, sample| age(sample) <= MAX_PERIOD_MS);
            samples.pruned_at = now;
        }
        let totals = MessageStats::totals(stats);
        let stats = match samples.by_group.get(&group) {
            Some(last) if age(last) < MIN_PERIOD_MS => return totals.with_rates_of(&last.stats),
            Some(last) if age(last) <= MAX_PERIOD_MS => {
                totals.with_rates_since(&last.stats, age(last))
            }
            _ => totals,
        };
        samples.by_group.insert(group, Sample { taken_at: now, stats });
        stats
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn publish_rate(sampler: &RateSampler, group: u64, sent: u64, now: Millis) -> Option<f64> {
        let mut stats = QueueStats::default();
        stats.counters.sent = sent;
        let observed = sampler.observe(group, &stats, now);
        assert_eq!(observed.publish, sent);
        observed.publish_details.map(|details| details.rate)
    }

    #[test]
    fn rate_covers_time_since_last_sample() {
        let sampler = RateSampler::default();
        assert_eq!(publish_rate(&sampler, 1, 100, 0), None);
        assert_eq!(publish_rate(&sampler, 1, 110, 1_000), None);
        assert_eq!(publish_rate(&sampler, 1, 150, 10_000), Some(5.0));
        assert_eq!(publish_rate(&sampler, 1, 900, 11_000), Some(5.0));
        assert_eq!(publish_rate(&sampler, 2, 900, 11_000), None);
        assert_eq!(publish_rate(&sampler, 1, 950, 20_000), Some(80.0));
        assert_eq!(publish_rate(&sampler, 1, 950, 30_000), Some(0.0));
    }

    #[test]
    fn old_samples_give_no_rate_and_are_dropped() {
        let sampler = RateSampler::default();
        publish_rate(&sampler, 1, 0, 0);
        publish_rate(&sampler, 2, 0, 0);
        assert_eq!(publish_rate(&sampler, 1, 10, MAX_PERIOD_MS + 1), None);
        assert_eq!(sampler.0.lock().by_group.len(), 1);
    }
}
