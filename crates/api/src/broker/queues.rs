//! Queue settings and statistics.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::{DeadLetter, GroupView, Retry};

/// Default `max_priority` of a queue.
pub const DEFAULT_MAX_PRIORITY: u8 = 9;
/// Upper limit for the `max_priority` of a queue.
pub const MAX_PRIORITY: u8 = 31;

/// Queue settings. With `PUT`, omitted fields take their defaults. With `PATCH`, omitted fields
/// keep their values.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!({
    "ack_deadline_seconds": 60, "max_deliveries": 5, "capacity": {"messages": 10000}
}))]
pub struct QueueSpec {
    /// Size limits. A send that exceeds them is handled according to `overflow`.
    #[serde(skip_serializing_if = "Capacity::is_unset")]
    pub capacity: Capacity,
    /// Highest allowed priority, 0 to 31. Default: 9.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_priority: Option<u8>,
    /// Time that a consumer has to settle a message before it is redelivered, in seconds, from
    /// 0.001 to 7 days. Default: 30.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ack_deadline_seconds: Option<f64>,
    /// Number of failed deliveries, 1 to 1,000,000, after which a message is dead-lettered, or
    /// discarded if there is no dead-letter queue. Default: 5 with a dead-letter queue, otherwise
    /// unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_deliveries: Option<u32>,
    /// Backoff between a failed delivery and the next one. Default: no delay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry: Option<Retry>,
    /// Name of the dead-letter queue. It must exist and differ from this queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_letter: Option<String>,
    /// Time after which an undelivered message expires, in seconds. Expired messages are
    /// dead-lettered, or discarded if there is no dead-letter queue. A change also applies to the
    /// messages in the queue. Default: no expiry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_ttl_seconds: Option<f64>,
    /// Time for which a deduplication id is remembered, in seconds, up to 7 days. A queue
    /// holds about 1,400,000 ids, and then rejects new ones until others expire. Default: 300.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dedup_window_seconds: Option<f64>,
    /// If true, all messages without a group form one group, so they are delivered in order.
    /// Default: false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub fifo: bool,
    /// Maximum number of messages in flight. At the limit, a receive returns no messages. Default:
    /// unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_in_flight: Option<u64>,
    /// Delivery delay for messages sent without `x-delay-ms`, in milliseconds, up to 365 days and
    /// shorter than `message_ttl_seconds`. Default: 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
    /// Policy for a send that exceeds `capacity`. Default: `reject`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub overflow: Option<Overflow>,
    /// Target number of replicas, 1 to 7; `placement` lists the current ones. Default:
    /// `broker.default_replicas` for a new queue, unchanged for an existing one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u32>,
}

/// Policy for a send to a full queue. `reject` fails the whole send with 429 `queue-full`.
/// `drop-oldest` drops the oldest messages of the lowest priorities, but never one with a higher
/// priority than the new message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Overflow {
    /// Rejects the whole send with 429 `queue-full`. Nothing is dropped.
    #[default]
    Reject,
    /// Drops the oldest messages of the lowest priorities, including those in flight, but never one
    /// with a higher priority than the new message. If that does not free enough capacity, the send
    /// is rejected. Dropped messages are counted and are not dead-lettered.
    DropOldest,
}

/// Size limits of a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Capacity {
    /// Maximum number of messages, including those in flight or delayed. Default: 1,000,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages: Option<u64>,
    /// Maximum total size in bytes, including attributes. Default: 1 GiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
}

impl Capacity {
    /// Returns true if both limits have their defaults.
    pub fn is_unset(&self) -> bool {
        *self == Self::default()
    }
}

crate::extensible::extensible! {
    /// A queue with its settings and statistics.
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
    pub struct QueueView {
        /// Queue name.
        pub name: String,
        /// Settings, with defaults filled in.
        pub config: QueueSpec,
        /// Creation time (RFC 3339, UTC).
        pub created_at: String,
        /// Depth and counters.
        #[schema(inline)]
        pub stats: QueueStats,
        /// Leader and replicas. Omitted in lists.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub placement: Option<GroupView>,
    }

    /// Depth and counters of a queue.
    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
    pub struct QueueStats {
        /// Total number of messages: ready, in flight, delayed and `given_up`.
        pub messages: u64,
        /// Total size in bytes, including attributes.
        pub bytes: u64,
        /// Messages available for delivery, including those that wait behind others of their group.
        pub ready: u64,
        /// Messages that were delivered and are not settled yet.
        pub in_flight: u64,
        /// Messages that are waiting for their delay or retry backoff to end.
        pub delayed: u64,
        /// Messages that exceeded `max_deliveries` or expired and are waiting to be dead-lettered or
        /// discarded. They remain here while the dead-letter queue is full.
        #[serde(default)]
        pub given_up: u64,
        /// Depth of each priority that has messages, highest first.
        pub by_priority: Vec<PriorityDepth>,
        /// Age of the oldest message, in seconds. Absent if the queue is empty.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub oldest_age_seconds: Option<f64>,
        /// Total number of messages stored.
        pub sent: u64,
        /// Total number of messages acknowledged.
        pub acked: u64,
        /// Total number of redeliveries.
        pub redelivered: u64,
        /// Total number of messages moved to the dead-letter queue.
        pub dead_lettered: u64,
        /// Total number of messages that expired and were discarded. Expired messages that were
        /// dead-lettered count in `dead_lettered` instead.
        pub expired: u64,
        /// Total number of messages discarded after `max_deliveries` because there was no dead-letter
        /// queue.
        pub discarded: u64,
        /// Total number of sends rejected because the queue was full.
        pub refused: u64,
        /// Total number of messages dropped by the `drop-oldest` overflow policy.
        #[serde(default)]
        pub dropped: u64,
    } added {
        /// Total number of messages removed by a purge.
        #[serde(default)]
        pub purged: u64,
        /// Total number of messages that a redrive moved out of this queue.
        #[serde(default)]
        pub redriven: u64,
    }

    /// All queues.
    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
    pub struct QueueList {
        /// The queues, ordered by name.
        pub queues: Vec<QueueView>,
    }
}

impl latest::QueueStats {
    /// Returns the number of messages that the broker deleted on its own without dead-lettering
    /// them: the sum of `expired`, `discarded` and `dropped`.
    #[must_use]
    pub const fn lost(&self) -> u64 {
        self.expired + self.discarded + self.dropped
    }
}

/// The depth of a queue at one priority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PriorityDepth {
    /// Priority level.
    pub priority: u8,
    /// Messages available for delivery.
    pub ready: u64,
    /// Messages that were delivered and are not settled yet.
    pub in_flight: u64,
    /// Messages that are waiting for their delay or retry backoff to end.
    pub delayed: u64,
}

/// Messages that were read without being delivered.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Peeked {
    /// The messages, in delivery order.
    pub messages: Vec<PeekedMessage>,
}

/// A message that was read without being delivered.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct PeekedMessage {
    /// Message id.
    pub id: String,
    /// Number of deliveries so far.
    pub deliveries: u32,
    /// Message priority.
    pub priority: u8,
    /// Message group, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The payload, if it is JSON (embedded as is) or other UTF-8 text (as a string).
    #[serde(default, deserialize_with = "super::present", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<serde_json::Value>)]
    pub data: Option<Box<RawValue>>,
    /// The payload in base64, if it is not UTF-8 or is the binary data of a CloudEvent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_base64: Option<String>,
    /// Media type that the message was sent with.
    pub content_type: String,
    /// Attributes set by the sender.
    pub attributes: BTreeMap<String, String>,
    /// Time at which the broker accepted the message (RFC 3339, UTC).
    pub published_at: String,
    /// Origin of the message, if it was dead-lettered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter: Option<DeadLetter>,
}

/// The result of a purge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Purged {
    /// Number of messages removed, including those in flight.
    pub removed: u64,
}

/// Request to redrive one batch of dead letters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!({"max": 100}))]
pub struct RedriveRequest {
    /// Destination queue for all messages, or `topic/TOPIC/subscription/NAME` to return only that
    /// subscription's dead letters to it. Default: the source queue or subscription of each
    /// message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Maximum number of messages to move, 1 to 10,000. Default: 1,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max: Option<u32>,
}

/// The result of a redrive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Redriven {
    /// Number of messages moved.
    pub moved: u64,
    /// Number of messages skipped because their destination does not exist or is full.
    pub left: u64,
    /// Reason for skipping messages, if any were skipped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}
