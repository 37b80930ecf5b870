//! Watches: the publication of snapshots, pull-based watchers, and the cache of encoded events.

pub(crate) mod cache;
pub(crate) mod large_events;
pub(crate) mod notify;
pub(crate) mod watcher;
