//! The OpenAPI descriptions of parameters that several routes share.
#![expect(dead_code, reason = "utoipa reads only the declarations")]

use utoipa::IntoParams;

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

/// The further headers of a send to a queue or through an exchange.
#[derive(IntoParams)]
#[into_params(parameter_in = Header, rename_all = "kebab-case")]
pub(super) struct SendHeaders {
    /// Time after which the message expires in a queue, in milliseconds, up to 365 days.
    x_ttl_ms: Option<u64>,
    /// Correlation id by which a peek can find the message.
    x_correlation_id: Option<String>,
    /// Deduplicates retries of this request for 5 minutes. Up to 256 bytes.
    idempotency_key: Option<String>,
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
    /// Queue name, percent-encoded if it has other characters than A-Z, a-z, 0-9, `.`, `_` and `-`.
    #[param(example = "jobs")]
    queue: String,
}
