//! Subscriptions.

pub(crate) mod pull;
