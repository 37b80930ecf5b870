//! The NATS listener of brokers in the test's process, used through a raw client.

#![expect(clippy::unwrap_used, reason = "test helpers panic on failure, like tests")]

mod auth;
mod brokers;
mod client;
mod cluster;
mod connections;
mod limits;
mod message_ids;
mod messages;
mod shutdown;
