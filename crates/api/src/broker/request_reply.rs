//! Request-reply over a queue.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::{AckOutcome, PeekedMessage};

/// Name of the queue that stores replies. It is created on first use.
pub const REPLY_QUEUE: &str = "quartet.replies";
/// Attribute of a request that names the queue for its reply.
pub const REPLY_TO: &str = "reply-to";
/// Attribute that links a reply to its request.
pub const CORRELATION_ID: &str = "correlation-id";
/// Default time for which a request waits for its reply, in seconds.
pub const DEFAULT_REPLY_SECONDS: f64 = 30.0;
/// Retention time of a reply, in seconds, so that a client can fetch it later.
pub const REPLY_SECONDS: u64 = 3_600;

/// The result of a request sent through a queue.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Requested {
    /// Correlation id with which the reply can be fetched.
    pub correlation_id: String,
    /// The reply. Absent if none has arrived yet; `Location` then has the outcome of the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reply: Option<PeekedMessage>,
}

/// The outcome of an earlier request. The request is pending while it has neither a reply nor an error.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ReplyResponse {
    /// The reply, once it has arrived.
    pub messages: Vec<PeekedMessage>,
    /// Present if the request has left its queue without a reply, for example because it has expired. A
    /// worker may still have processed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// A consumer's reply to a request. Set exactly one of `data` and `data_base64`.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!({"ack_id": "ACK_ID", "data": {"status": "done"}}))]
pub struct ReplyRequest {
    /// Ack id of the delivered request. The reply also acknowledges that delivery.
    pub ack_id: String,
    /// The payload as JSON. It is stored byte for byte.
    #[serde(deserialize_with = "super::present", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<serde_json::Value>)]
    pub data: Option<Box<RawValue>>,
    /// The payload in standard base64, with padding.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data_base64: Option<String>,
    /// Media type of the payload. Default: `application/json` for `data`,
    /// `application/octet-stream` for `data_base64`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// Attributes that are delivered with the reply.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub attributes: BTreeMap<String, String>,
}

/// The result of a reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Replied {
    /// `ok` if the reply was stored and the request acknowledged. With `late` or `unknown`, nothing
    /// was stored: the request is gone or may have been redelivered.
    pub result: AckOutcome,
    /// Correlation id of the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub correlation_id: Option<String>,
}
