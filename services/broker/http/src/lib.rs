//! The broker's native HTTP API for topics, subscriptions and queues, under `/v1`.
//!
//! It also assembles the router of the client listener, to which the other HTTP APIs add their routes.
//!
//! This crate is internal to the broker. Its items are not a public interface, and any release may
//! change them.

mod handlers;

pub use handlers::{RULES, openapi, public, write_extract};
