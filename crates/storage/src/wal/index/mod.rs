//! The in-memory index of the log: the live entries of each group and their locations on disk.
//!
//! [`state`] holds the groups and segments, built from [`ranges`], the sparse index in [`runs`] and
//! the [`tail_cache`]. [`backfill`] adds entries below a snapshot.

mod backfill;
pub(super) mod ranges;
pub(super) mod runs;
pub(super) mod state;
pub(super) mod tail_cache;
