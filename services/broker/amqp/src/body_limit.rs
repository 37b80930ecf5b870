//! The maximum size of a published body.

use broker_core::config::Limits;

/// The limit with the default settings. RabbitMQ has 16 MiB, which exceeds a log entry (15 MiB).
///
/// An entry also has up to 1 MiB of other messages. Readers set lower bounds: a Kafka batch has at most
/// 12 MiB, and the Rust client of 0.3.0 accepts events of 16 MiB, in which a body is in Base64.
const DEFAULT_MAX_BODY_BYTES: u64 = 10 << 20;

/// Returns the limit for the settings `broker.max_message_bytes` and `limits.max_buffered_bytes`.
///
/// Only a changed `max_message_bytes` applies, because the packaged files of 0.3.0 state its default.
/// A small budget lowers the limit, so that the broker can deliver every message that it accepts.
pub(crate) fn max_body_bytes(max_message_bytes: u64, budget_bytes: u64) -> u64 {
    if max_message_bytes != Limits::default().max_message_bytes {
        return max_message_bytes;
    }
    (budget_bytes / 8).clamp(max_message_bytes, DEFAULT_MAX_BODY_BYTES)
}
