//! Delivery.

pub(crate) mod guard;
pub(crate) mod long_poll;
pub(crate) mod settle;
pub(crate) mod span_links;
