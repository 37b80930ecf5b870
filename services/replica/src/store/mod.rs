//! TODO

pub(crate) mod apply;
pub(crate) mod disk_space;
pub(crate) mod engine;
pub(crate) mod idempotency;
pub(crate) mod overlay;
