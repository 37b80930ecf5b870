//! The workloads of the Kafka protocol.
//!
//! `connection` pipelines requests, `client` finds the leaders, `batch` encodes a producer's records, and
//! `consumer` reads the committed ones.

mod batch;
mod client;
mod connection;
mod consumer;
pub(super) mod idempotence;
pub(super) mod transactions;
