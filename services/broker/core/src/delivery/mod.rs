//! The delivery mechanisms that queues and subscriptions share: long polls, leases and settlement.

pub(crate) mod guard;
pub mod long_poll;
pub mod settle;
pub(crate) mod span_links;
