//! Snapshot files and the log entries that belong to them.

pub(crate) mod backfill;
pub(crate) mod load;
pub(crate) mod retained;
