//! The server side of the Kafka protocol, <https://kafka.apache.org/protocol>, without I/O.
//!
//! - [`protocol`]: requests and responses as named structs, which it decodes and encodes.
//! - [`batch`]: record batches of format version 2.
//! - [`produced_batch`], [`stored_batch`], [`compression`]: their validation, expansion and codecs.
//! - [`group`]: the coordinator of consumer groups, for the classic and the consumer protocol.
//! - [`transaction`]: the coordinator of transactions.
//! - [`messages`]: a simpler view of [`protocol`], fixed at the versions in [`messages::APIS`].
//!
//! The crate does not use `kafka-protocol`. Its release 0.18 has 91,000 lines without a feature per
//! API, drops repeated record headers, and allocates any array length that a client claims.
//!
//! **Invariant:** the memory for decoding is proportional to the bytes that were received, or to a
//! limit that the caller passes.

pub mod batch;
mod codec;
pub mod compression;
mod error;
#[cfg(test)]
mod fuzz;
pub mod group;
pub mod marker;
pub mod messages;
#[cfg(feature = "mutants")]
pub mod mutants;
#[cfg(not(feature = "mutants"))]
mod mutants;
mod partitioner;
mod pattern;
pub mod produced_batch;
pub mod protocol;
pub mod stored_batch;
pub mod transaction;
mod wire;

pub use error::{Error, ErrorCode};
pub use partitioner::partition_for_key;
pub use pattern::NamePattern;
pub use wire::DecodeError;
