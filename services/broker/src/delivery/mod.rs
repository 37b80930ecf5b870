//! The delivery mechanisms that queues and subscriptions share: long polls, leases and settlement.

pub(crate) mod guard;
pub(crate) mod long_poll;
pub(crate) mod settle;
pub(crate) mod span_links;
