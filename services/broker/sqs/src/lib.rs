//! The broker's SQS-compatible API.
//!
//! - `handlers`: parses an action, calls the operations of [`broker_core`] and encodes the result.
//! - `protocol`: the I/O-free rules of SQS, and the mapping of the core's errors to its faults.
//! - `config`: the `[broker.sqs]` settings.
//!
//! This crate is internal to Quartet, so any release may change its items.

mod config;
mod handlers;
mod protocol;

pub use config::SqsSettings;
pub use handlers::{RULES, openapi, protocol_of, register_error_format, router};
