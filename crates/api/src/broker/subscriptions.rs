//! Subscription settings and statistics.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{PushFailing, PushPaused, PushSpec};

/// Subscription settings. With `PUT`, omitted fields take their defaults. With `PATCH`, omitted
/// fields keep their values.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!({"start": "earliest", "ack_deadline_seconds": 60}))]
pub struct SubscriptionSpec {
    /// Initial position: `earliest`, `latest`, an offset or an RFC 3339 time. Default: `latest`.
    /// Ignored for an existing subscription; use seek to move it.
    #[serde(deserialize_with = "super::position", skip_serializing_if = "Option::is_none")]
    pub start: Option<String>,
    /// Time that a consumer has to settle a message before it is redelivered, in seconds, from
    /// 0.001 to 7 days. Default: 30.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ack_deadline_seconds: Option<f64>,
    /// Number of failed deliveries, 1 to 1,000,000, after which a message is dead-lettered, or
    /// discarded if there is no dead-letter queue. Default: 5 with a dead-letter queue, otherwise
    /// unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_deliveries: Option<u32>,
    /// Backoff between a failed delivery and the next one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry: Option<Retry>,
    /// An existing queue to use as the dead-letter queue: `queue/NAME` or `NAME`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_letter: Option<String>,
    /// Up to 32 conditions, by attribute name. Only messages that meet all of them are delivered.
    /// Names are case-insensitive, and `NAME` also matches the CloudEvents attribute `ce-NAME`.
    /// Values are case-sensitive.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub filter: BTreeMap<String, Condition>,
    /// If true, messages with the same key are delivered in order, to one consumer at a time. A
    /// pull may return several; the next ones become available when those are settled. Other keys
    /// are not blocked, unless about 70 keys of a partition are in flight with long backlogs, or
    /// 100,000 waiting messages are interleaved with settled ones. Default: false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ordered_by_key: bool,
    /// Webhook that receives the messages. If absent, consumers pull them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub push: Option<PushSpec>,
}

/// Retry backoff: either exponential (`initial_ms`, doubled after each failure up to `max_ms`, with
/// jitter between 50% and 100%) or an explicit schedule (`delays_ms`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Retry {
    /// Delay after the first failure, in milliseconds. If 0 or absent, redelivery is immediate, or
    /// after 1 second for a webhook.
    pub initial_ms: u64,
    /// Maximum delay in milliseconds, up to 24 hours. If 0 or absent, 1 hour.
    pub max_ms: u64,
    /// Exact delays after the first, second and later failures, in milliseconds: up to 16 entries,
    /// the last of which applies to all further failures. Excludes `initial_ms` and `max_ms`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub delays_ms: Vec<u64>,
}

/// A condition on an attribute: a string for an exact match, or `{"prefix": "…"}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(untagged, expecting = r#"expected a string or {"prefix": "…"}"#)]
pub enum Condition {
    /// The attribute equals this value.
    Equals(String),
    /// The attribute starts with a prefix.
    Prefix {
        /// The required prefix.
        prefix: String,
    },
}

crate::extensible::extensible! {
    /// A subscription with its settings and statistics.
    #[derive(Debug, Serialize, Deserialize, ToSchema)]
    pub struct SubscriptionView {
        /// Topic name.
        pub topic: String,
        /// Subscription name.
        pub name: String,
        /// Settings, with defaults filled in.
        pub config: SubscriptionSpec,
        /// Creation time (RFC 3339, UTC).
        pub created_at: String,
        /// Present if the webhook is paused, for example after a 410 response. Call `POST …/resume` to
        /// continue.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub push_paused: Option<PushPaused>,
        /// Present if every webhook request since the last success has failed. Messages are retried or
        /// dead-lettered according to the settings.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub push_failing: Option<PushFailing>,
        /// Lag and counters.
        #[schema(inline)]
        pub stats: SubscriptionStats,
    } added {
        /// The reasons for which delivery is currently paused. Absent if there are none.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub paused: Vec<DeliveryPause>,
    }

    /// Lag and counters of a subscription, summed over all partitions.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
    pub struct SubscriptionStats {
        /// Messages that are not settled yet, including those in flight and redriven ones. Messages that
        /// do not match the filter count until they are skipped.
        pub lag: u64,
        /// Messages that were delivered and are not settled yet.
        pub in_flight: u64,
        /// Messages that are waiting for their retry backoff to end.
        pub retrying: u64,
        /// Messages that exceeded `max_deliveries` and are waiting to be dead-lettered or discarded.
        /// They remain here while the dead-letter queue is full.
        #[serde(default)]
        pub given_up: u64,
        /// Age of the oldest unsettled message, in seconds. Absent if there is none.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub oldest_unacked_seconds: Option<f64>,
        /// Total number of redeliveries.
        pub redelivered: u64,
        /// Total number of messages acknowledged.
        pub acked: u64,
        /// Total number of messages moved to the dead-letter queue.
        pub dead_lettered: u64,
        /// Total number of messages discarded after `max_deliveries` because there was no dead-letter
        /// queue.
        pub discarded: u64,
    } added {
        /// Total number of messages that the topic's retention removed before they were settled. Like
        /// `lag`, it includes messages that the filter had not examined yet.
        #[serde(default)]
        pub dropped: u64,
        /// Total number of superseded messages and old tombstones that compaction removed before they
        /// were settled.
        #[serde(default)]
        pub compacted: u64,
        /// Total number of unsettled messages that a seek skipped or a purge removed.
        #[serde(default)]
        pub skipped: u64,
    }

    /// All subscriptions of a topic.
    #[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
    pub struct SubscriptionList {
        /// The subscriptions, ordered by name.
        pub subscriptions: Vec<SubscriptionView>,
    }
}

/// One reason for which a subscription is not delivering messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeliveryPause {
    /// Kind of pause: `webhook-paused`, `retry-after`, `circuit-open`, `max-in-flight`,
    /// `retry-backoff`, `unsettled-limit` or `dead-letter-queue`. Later releases may add values.
    pub cause: String,
    /// Human-readable explanation.
    pub reason: String,
    /// Time of the next delivery attempt (RFC 3339, UTC). Absent if the end of the pause depends
    /// only on the event in `resumes_when`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<String>,
    /// Human-readable condition that ends the pause.
    pub resumes_when: String,
    /// The affected partitions.
    pub partitions: Vec<u32>,
}

impl latest::SubscriptionStats {
    /// Returns the number of messages that the broker deleted on its own without dead-lettering
    /// them: the sum of `discarded` and `dropped`.
    #[must_use]
    pub const fn lost(&self) -> u64 {
        self.discarded + self.dropped
    }
}

/// Request to move a subscription to another position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"to": "earliest"}))]
pub struct SeekRequest {
    /// New position: `earliest`, `latest`, an offset (applied to every partition),
    /// `partition:offset,…` or an RFC 3339 time.
    #[serde(deserialize_with = "super::position")]
    pub to: String,
}

/// The result of a seek.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Sought {
    /// The new offset in each partition, ordered by partition number.
    pub positions: Vec<u64>,
}
