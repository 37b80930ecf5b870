//! Receive, ack, nack and extend messages, which subscriptions and queues share.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Options of a pull or a receive. An empty body uses the defaults.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!({"max": 10, "wait_seconds": 1}))]
pub struct PullRequest {
    /// Maximum number of messages to return, 1 to 1,000. Default: 10.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max: Option<u32>,
    /// Maximum time to wait for the first message (long poll), in seconds, 0 to 60. Default: 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait_seconds: Option<f64>,
    /// Ack deadline for these deliveries, in seconds, up to 7 days. Default: the setting of the
    /// queue or subscription.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ack_deadline_seconds: Option<f64>,
    /// Up to 10,000 ack ids of earlier deliveries to acknowledge in the same request. This saves a
    /// worker a separate ack request.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ack_ids: Vec<String>,
}

/// Request to acknowledge messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"ack_ids": ["ACK_ID"]}))]
pub struct AckRequest {
    /// 1 to 10,000 ack ids from deliveries.
    pub ack_ids: Vec<String>,
}

/// Request to release messages for redelivery.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"ack_ids": ["ACK_ID"], "delay_ms": 5000, "reason": "database timeout"}))]
pub struct NackRequest {
    /// 1 to 10,000 ack ids from deliveries.
    pub ack_ids: Vec<String>,
    /// Delay before redelivery, in milliseconds, up to 24 hours. Default: the retry backoff of the
    /// queue or subscription.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
    /// If true (the default), the delivery counts toward `max_deliveries`. If false, it does not
    /// count, and without `delay_ms` the message is available immediately.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed: Option<bool>,
    /// Human-readable failure reason, up to 256 bytes. The last reason is recorded in the dead
    /// letter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// Request to extend the ack deadline of messages.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"ack_ids": ["ACK_ID"], "ack_deadline_seconds": 120}))]
pub struct ExtendRequest {
    /// 1 to 10,000 ack ids from deliveries.
    pub ack_ids: Vec<String>,
    /// New deadline, in seconds from now. Default: the setting of the queue or subscription. A
    /// delivery lasts at most 7 days in total.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ack_deadline_seconds: Option<f64>,
}

/// Result for one ack id. `ok`: applied, and durable if it was an ack. `late`: the delivery had
/// expired or the message was redelivered. `unknown`: the message is already settled or removed, or
/// the id is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AckOutcome {
    /// The operation was applied. An ack is durable.
    Ok,
    /// The delivery had expired, or the message was redelivered. Nothing was changed.
    Late,
    /// The message is already settled or removed, or the id is invalid. Nothing was changed.
    Unknown,
}

/// The result for one ack id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AckResult {
    /// The ack id from the request.
    pub ack_id: String,
    /// The result for this id.
    pub result: AckOutcome,
}

/// The result of an ack, nack or extend request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Settled {
    /// Number of ids with the result `ok`.
    pub ok: u64,
    /// One result per id, in request order.
    pub results: Vec<AckResult>,
}
