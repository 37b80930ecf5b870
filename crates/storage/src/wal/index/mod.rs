//! TODO

pub(crate) mod backfill;
pub(crate) mod ranges;
pub(crate) mod runs;
pub(crate) mod state;
pub(crate) mod tail_cache;
