//! Messages in publish, send, read and receive calls.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::Settled;

/// One line of an NDJSON batch for a topic. Set exactly one of `data` and `data_base64`. In a
/// compacted topic, a line with neither is a tombstone that deletes its key.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!({"key": "order-1", "data": {"total": 42}}))]
pub struct PublishLine {
    /// The payload as JSON. It is stored byte for byte.
    #[serde(deserialize_with = "super::present", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<serde_json::Value>)]
    pub data: Option<Box<RawValue>>,
    /// The payload in standard base64, with padding.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data_base64: Option<String>,
    /// Media type of the payload. Default: `application/json` for `data`,
    /// `application/octet-stream` for `data_base64`. With a non-JSON type, `data` must be a string,
    /// and its text is the payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// Message key, up to 256 bytes. It selects the partition, so messages with the same key stay
    /// in order. Default: the `x-key` header.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Attributes that are delivered with the message: at most 64, and 16 KiB in total.
    /// `traceparent` and `tracestate` set its trace context.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub attributes: BTreeMap<String, String>,
}

/// One line of an NDJSON batch for a queue. Set exactly one of `data` and `data_base64`. Other
/// fields default to the corresponding request headers.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!({"data": {"task": "resize"}, "priority": 5}))]
pub struct SendLine {
    /// The payload as JSON. It is stored byte for byte.
    #[serde(deserialize_with = "super::present", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<serde_json::Value>)]
    pub data: Option<Box<RawValue>>,
    /// The payload in standard base64, with padding.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data_base64: Option<String>,
    /// Media type of the payload. Default: `application/json` for `data`,
    /// `application/octet-stream` for `data_base64`. With a non-JSON type, `data` must be a string,
    /// and its text is the payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// Priority, from 0 to the queue's `max_priority`. Higher priorities are delivered first.
    /// Default: 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
    /// Delay before the first delivery, in milliseconds, up to 365 days. Default: the queue's
    /// `delay_ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
    /// Time after which the message expires, in milliseconds, up to 365 days.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// Deduplication id. Another message with the same id is not stored within the queue's
    /// `dedup_window_seconds`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dedup_id: Option<String>,
    /// Correlation id, stored as the attribute `correlation-id`. Find the message with
    /// `GET /v1/queues/{queue}/peek?correlation_id=`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub correlation_id: Option<String>,
    /// Message group. Messages of one group are delivered in order, to one consumer at a time. A
    /// receive may return several; the next ones become available when those are settled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// Attributes that are delivered with the message: at most 64, and 16 KiB in total.
    /// `traceparent` and `tracestate` set its trace context.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub attributes: BTreeMap<String, String>,
}

/// The messages that a publish appended to one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Appended {
    /// Partition number.
    pub partition: u32,
    /// Number of messages appended.
    pub count: u64,
    /// Offset of the first message.
    pub first: u64,
    /// Offset of the last message.
    pub last: u64,
}

/// The result of a send.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Sent {
    /// Number of messages in the request.
    pub count: u64,
    /// Message ids, in request order. A duplicate has the id of the original message.
    pub ids: Vec<String>,
    /// Number of messages that were duplicates and were not stored again.
    pub deduplicated: u64,
}

/// A message read from a topic.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Message {
    /// Partition number.
    pub partition: u32,
    /// Position in the partition, starting at 0.
    pub offset: u64,
    /// Message key, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The payload, if it is JSON (embedded as is) or other UTF-8 text (as a string).
    #[serde(default, deserialize_with = "super::present", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<serde_json::Value>)]
    pub data: Option<Box<RawValue>>,
    /// The payload in base64, if it is not UTF-8 or is the binary data of a CloudEvent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_base64: Option<String>,
    /// Media type that the message was published with.
    pub content_type: String,
    /// Attributes set by the publisher, including the trace context.
    pub attributes: BTreeMap<String, String>,
    /// Time at which the broker accepted the message (RFC 3339, UTC). It never decreases within a
    /// partition.
    pub published_at: String,
    /// Only in an event stream: the deleted offsets that the stream has skipped before this message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gap: Option<Gap>,
}

/// Offsets that a reader has requested, but that retention, a purge or the re-creation of the topic has
/// deleted. Compaction and transactions also leave unused offsets, which are not reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Gap {
    /// Partition number.
    pub partition: u32,
    /// The first deleted offset.
    pub first: u64,
    /// The last deleted offset.
    pub last: u64,
}

/// One page of a topic.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Messages {
    /// The messages, in offset order within each partition.
    pub messages: Vec<Message>,
    /// Cursor to pass as `from` for the next page: `partition:offset,…`. Partitions are read in the
    /// listed order.
    pub next: String,
    /// The deleted offsets that this page has skipped. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gaps: Vec<Gap>,
}

/// A message delivered to a consumer by a pull or a receive.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Delivery {
    /// Message id. It is the same in every delivery of the message.
    pub id: String,
    /// Id of this delivery. Use it to ack, nack or extend the message.
    pub ack_id: String,
    /// Delivery attempt, starting at 1.
    pub delivery: u32,
    /// Position in the partition. Subscriptions only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    /// Partition number. Subscriptions only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<u32>,
    /// Message key, if any. Subscriptions only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Message group, if any. Queues only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// Message priority. Queues only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
    /// The payload, if it is JSON (embedded as is) or other UTF-8 text (as a string).
    #[serde(default, deserialize_with = "super::present", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<serde_json::Value>)]
    pub data: Option<Box<RawValue>>,
    /// The payload in base64, if it is not UTF-8 or is the binary data of a CloudEvent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_base64: Option<String>,
    /// Media type that the message was published with.
    pub content_type: String,
    /// Attributes set by the publisher, including the trace context (`traceparent`, `tracestate`).
    pub attributes: BTreeMap<String, String>,
    /// Time at which the broker accepted the message (RFC 3339, UTC).
    pub published_at: String,
    /// Time at which the delivery expires unless it is settled or extended (RFC 3339, UTC).
    pub ack_deadline: String,
    /// Origin of the message, if it was dead-lettered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter: Option<DeadLetter>,
}

/// The response to a pull or a receive.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Deliveries {
    /// At most `max` messages. Empty if none became available within `wait_seconds`.
    pub messages: Vec<Delivery>,
    /// Results for the request's `ack_ids`, if it had any. These acks are durable even if no
    /// message is returned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settled: Option<Settled>,
}

/// The origin of a dead-lettered message and the reason for the move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeadLetter {
    /// Source of the message: `queue/NAME` or `topic/NAME/subscription/NAME`.
    pub source: String,
    /// Id of the message at its source.
    pub source_id: String,
    /// Reason for the move: `max-deliveries`, `expired`, `rejected` (by a consumer) or `maxlen` (the
    /// queue exceeded its length limit).
    pub reason: String,
    /// The `reason` of the last nack that reported a failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// Number of deliveries at the source.
    pub deliveries: u32,
    /// Time of the move (RFC 3339, UTC).
    pub moved_at: String,
    /// Earlier moves of the message, oldest first, as `source: reason` or
    /// `source: reason: failure`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub history: Vec<String>,
}
