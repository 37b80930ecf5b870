//! Online migration of hash slots between groups, similar to resharding in Redis Cluster.
//!
//! The destination copies the records and then their changes. Once it has nearly caught up, the
//! source fences writes and transfers the ownership.

pub(crate) mod export;
pub(crate) mod import;
