//! Online migration of hash slots between groups, similar to resharding in Redis Cluster.
//!
//! The destination copies the records in slices, and the changes since after each slice. It logs its
//! progress, so that a failure of either side repeats no slice. Once it has nearly caught up, the source
//! fences writes and transfers the ownership.

mod checkpoint;
mod error;
pub(crate) mod export;
mod export_stream;
mod import;
pub(crate) mod maintenance;
mod propose;
mod sweep;
