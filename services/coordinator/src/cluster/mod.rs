//! TODO

pub(crate) mod bootstrap;
pub(crate) mod commit_hint;
pub(crate) mod force_new_cluster;
pub(crate) mod member;
pub(crate) mod quorum;
pub(crate) mod readiness;
