//! TODO

pub(crate) mod cache;
pub(crate) mod notify;
pub(crate) mod watcher;
