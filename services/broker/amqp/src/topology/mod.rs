//! The methods that declare, bind and delete queues and exchanges.

mod bindings;
mod exchanges;
mod names;
mod queues;

pub(crate) use bindings::BindingRequest;

/// The start of the names that only the broker may give.
const RESERVED_PREFIX: &str = "amq.";

/// Converts a count for a method's field, which has 32 bits.
pub(crate) fn count_field(count: u64) -> u32 {
    count.try_into().unwrap_or(u32::MAX)
}
