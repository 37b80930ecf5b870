//! The replication stream: one long, bidirectional HTTP exchange per replica.
//!
//! The replica connects. Its request body carries its hello and progress reports, and the response
//! body the primary's entries, both as frames of [`replication::wire`]. The primary reads the log at
//! the replica's pace, so a slow replica costs it only log retention.

pub(crate) mod follow;
pub(crate) mod pubsub;
mod relay;
pub(crate) mod serve;
mod snapshot;
mod throttle;
