//! The header `x-delay`, which an `x-delayed-message` exchange reads.

use messaging::routing::Value;

use super::{attribute_headers, attributes};

const DELAY: &str = "x-delay";

/// Returns the delay in milliseconds, or `None` if the header is a text that is not an integer. As in
/// RabbitMQ, a missing header, a negative number and a value of another type mean 0.
pub(crate) fn requested_delay(attributes: &[(String, String)]) -> Option<u64> {
    let delay_ms = match attribute_headers(attributes).get(DELAY) {
        Some(Value::Integer(integer)) => *integer,
        Some(Value::Float(number)) => number.get() as i64,
        Some(Value::Text(text)) => text.parse().ok()?,
        _ => 0,
    };
    Some(delay_ms.max(0).unsigned_abs())
}

/// Negates the header as RabbitMQ does, so that a dead letter or a republished copy is not delayed
/// again.
pub(crate) fn mark_delayed(attributes: &mut Vec<(String, String)>, delay_ms: u64) {
    let negated = 0_i64.saturating_sub_unsigned(delay_ms);
    if let Some((_, value)) = attributes.iter_mut().find(|(name, _)| name == DELAY) {
        *value = negated.to_string();
    }
    let mut exact = attributes::exact_properties(attributes);
    if let Some(headers) = &mut exact.headers {
        headers.insert(DELAY, negated);
        attributes::set_exact_properties(attributes, &exact);
    }
}
