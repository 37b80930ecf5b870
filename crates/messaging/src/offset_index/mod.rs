//! The offset index of a partition: maps message offsets to the log entries that hold them.
//!
//! Most partitions use the sparse index in [`spans`]. A compacted partition without Kafka clients uses
//! the per-message index in [`keyed`], until its [`conversion`]. [`offsets`] gives subscriptions one view of both.

pub(crate) mod absent;
mod blocks;
pub(crate) mod cleaning;
mod conversion;
pub mod keyed;
pub(crate) mod offsets;
mod pinned;
pub(crate) mod progress;
pub(crate) mod replace;
pub mod spans;
