//! The rules for waiting messages that queues, subscriptions and consumer groups share.

use api::broker::TopicView;

use crate::text::{duration, percent};

/// Age above which a waiting message is reported.
pub(super) const OLD_SECONDS: f64 = 600.0;
/// Share of a topic's retention from which unread messages are about to be deleted.
const RETENTION_PERCENT: u64 = 80;

/// The messages of a topic that a reader has yet to process.
pub(super) struct Backlog {
    /// The age of the oldest one, if it is known.
    pub(super) age_seconds: Option<f64>,
    /// Their estimated size in the partition in which it is largest.
    pub(super) partition_bytes: u64,
}

impl Backlog {
    /// Names the retention limit that will soon delete some of the messages.
    pub(super) fn nearly_reached_retention(&self, topic: &TopicView) -> Option<String> {
        if let (Some(age), Some(limit)) = (self.age_seconds, topic.retention.seconds)
            && percent(age as u64, limit) >= RETENTION_PERCENT
        {
            return Some(format!("its retention of {}", duration(limit as f64)));
        }
        let limit = topic.retention.bytes?;
        let is_near = percent(self.partition_bytes, limit) >= RETENTION_PERCENT;
        is_near.then(|| "its size limit".to_owned())
    }

    /// Returns the age of the oldest message, if it is old.
    pub(super) fn old_age(&self) -> Option<String> {
        self.age_seconds.filter(|age| *age > OLD_SECONDS).map(duration)
    }
}

/// Estimates the size of `lag` of the `messages` that take up `bytes`.
pub(super) fn share_of_bytes(lag: u64, messages: u64, bytes: u64) -> u64 {
    (bytes as f64 * lag.min(messages) as f64 / messages.max(1) as f64) as u64
}
