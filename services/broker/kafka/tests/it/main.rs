//! Tests of the Kafka listeners of real brokers, over TCP.

#![expect(clippy::unwrap_used, reason = "test helpers panic on failure, like tests")]

mod admin;
mod auth;
mod bad_input;
mod batches;
mod brokers;
mod client;
mod cluster;
mod compaction;
mod consumer_protocol;
mod groups;
mod idempotence;
mod leader_epochs;
mod listeners;
mod outages;
mod records;
mod requests;
mod scram_login;
mod stable_offset;
mod topic_settings;
mod transactions;
