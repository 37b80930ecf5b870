//! The broker's native HTTP API for topics, subscriptions and queues, under `/v1`.
//!
//! It also has the queue routes of RabbitMQ's management API, which are another view of the same lists,
//! and it assembles the router of the client listener, to which the other HTTP APIs add their routes.
//!
//! This crate is internal to Quartet, so any release may change its items.

mod handlers;

pub use handlers::{MANAGEMENT_ERROR_FORMAT, RULES, openapi, public, write_extract};
