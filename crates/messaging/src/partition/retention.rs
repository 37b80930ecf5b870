//! The rules by which retention removes the spans of a partition.
//!
//! | Limit | The broker's rules | Kafka's rules |
//! | --- | --- | --- |
//! | Age | counts from the publish | counts from the largest timestamp in the span |
//! | Size | the partition keeps at most this | the partition keeps at least this |

use super::Span;
use super::log_state::LogState;
use super::time_index::TimeIndex;
use crate::config::Retention;
use crate::ids::Millis;

/// The time for which a partition keeps records that have already expired when they arrive. Kafka keeps
/// them until its next periodic check, so consumers that are up to date still receive them.
const GRACE_MS: u64 = 5_000;
/// The same for a topic with a long retention. It is Kafka's default interval between two checks.
const LONG_GRACE_MS: u64 = 300_000;
/// Kafka's default retention: 7 days.
const LONG_AGE_MS: u64 = 604_800_000;

/// The retention limits of a partition with the rules that interpret them.
#[derive(Clone, Copy)]
pub(super) struct RetentionRules<'a> {
    limits: Retention,
    /// Present if the partition follows Kafka's rules.
    producer_times: Option<&'a TimeIndex>,
}

impl<'a> RetentionRules<'a> {
    pub(super) fn new(limits: Retention, log: Option<&'a LogState>) -> Self {
        let producer_times = log.filter(|log| log.follows_kafka_rules).map(|log| &log.times);
        Self { limits, producer_times }
    }

    /// Returns the first time at which the span is older than the age limit.
    pub(super) fn expiry_ms(self, span: &Span) -> Option<Millis> {
        let age_ms = self.limits.age_ms?;
        let kept_until = match self.producer_times {
            None => span.last_ms.saturating_add(age_ms),
            Some(times) => {
                let grace_ms = if age_ms >= LONG_AGE_MS { LONG_GRACE_MS } else { GRACE_MS };
                let grace_end = span.last_ms.saturating_add(grace_ms.min(age_ms));
                times.newest_ms(span).saturating_add(age_ms).max(grace_end)
            }
        };
        Some(kept_until.saturating_add(1))
    }

    /// Returns true if the size limit removes the oldest span from a partition of `total_bytes`.
    /// `later_bytes` is the size of its other spans.
    pub(super) fn exceeds_size(self, total_bytes: u64, later_bytes: u64) -> bool {
        self.limits.bytes.is_some_and(|limit| match self.producer_times {
            None => total_bytes > limit,
            Some(_) => later_bytes >= limit,
        })
    }
}
