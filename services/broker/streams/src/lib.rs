//! The broker's Durable Streams API.
//!
//! - `handlers`: parses a request, calls [`broker_core::streams`] and encodes the result.
//! - `config`: the `[broker.streams]` settings.
//!
//! This crate is internal to Quartet, so any release may change its items.

mod config;
mod handlers;

pub use config::StreamsSettings;
pub use handlers::{ERROR_FORMAT, ROOT, RULES, openapi, protocol_of, router};
