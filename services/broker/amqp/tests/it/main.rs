//! The AMQP listener of brokers in the test's process, used through a raw client.

#![expect(clippy::unwrap_used, reason = "test helpers panic on failure, like tests")]

mod auth;
mod bad_input;
mod brokers;
mod client;
mod cluster;
mod connections;
mod consume;
mod dead_letters;
mod declarations;
mod delays;
mod fan_out;
mod handover;
mod indirect_paths;
mod jms;
mod large_bodies;
mod limits;
mod management;
mod outages;
mod publish;
mod routing;
mod topology;
mod transactions;
mod update_secret;
