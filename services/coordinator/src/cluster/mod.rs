//! Cluster membership of this node: startup, bootstrap, disaster recovery and readiness.

mod bootstrap;
mod commit_hint;
pub(crate) mod copies;
mod force_new_cluster;
pub(crate) mod member;
pub(crate) mod minority;
pub(crate) mod readiness;
pub(crate) mod redundancy;
pub(crate) mod stalls;
