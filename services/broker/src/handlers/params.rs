//! The OpenAPI descriptions of parameters and bodies that several routes share.
#![expect(dead_code, reason = "utoipa reads only the declarations")]

use std::collections::BTreeMap;

use utoipa::{IntoParams, ToSchema};

/// Arbitrary bytes.
#[derive(ToSchema)]
#[schema(value_type = String, format = Binary)]
pub(super) struct BinaryPayload(String);

/// A JSON document, which is stored byte for byte. Values other than objects are accepted too.
#[derive(ToSchema)]
#[schema(example = json!({"total": 42}))]
pub(super) struct JsonPayload(BTreeMap<String, serde_json::Value>);

/// The headers that set the options of a message in a queue.
#[derive(IntoParams)]
#[into_params(parameter_in = Header, rename_all = "kebab-case")]
#[expect(clippy::struct_field_names, reason = "the fields are header names")]
pub(super) struct DeliveryHeaders {
    /// Priority, from 0 to the queue's `max_priority`. Higher priorities are delivered first.
    /// Default: 0.
    #[param(nullable = false)]
    x_priority: Option<u8>,
    /// Delay before the first delivery, in milliseconds, up to 365 days and shorter than the
    /// message's and the queue's TTL. Default: the queue's `delay_ms`.
    #[param(nullable = false)]
    x_delay_ms: Option<u64>,
    /// Deduplication id of one message. Another message with the same id is not stored within the
    /// queue's `dedup_window_seconds`.
    #[param(nullable = false)]
    x_dedup_id: Option<String>,
    /// Message group. Messages of one group are delivered in order, to one consumer at a time.
    #[param(nullable = false)]
    x_group: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct TopicParam {
    /// Topic name.
    #[param(example = "orders")]
    topic: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct SubscriptionParam {
    /// Subscription name.
    #[param(example = "billing")]
    name: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct QueueParam {
    /// Queue name.
    #[param(example = "jobs")]
    queue: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct StreamParam {
    /// Stream path. It may contain slashes.
    #[param(example = "chat")]
    path: String,
}

/// The header of a request that is safe to repeat.
#[derive(IntoParams)]
#[into_params(parameter_in = Header, rename_all = "kebab-case")]
pub(super) struct RetryHeader {
    /// Optional: a retry of this request is safe without it.
    #[param(nullable = false)]
    idempotency_key: Option<String>,
}

/// The header of a request whose retries are deduplicated.
#[derive(IntoParams)]
#[into_params(parameter_in = Header, rename_all = "kebab-case")]
pub(super) struct RetryKeyHeader {
    /// For 5 minutes, a retry with the same key returns the first result and has no second effect.
    #[param(nullable = false)]
    idempotency_key: Option<String>,
}
