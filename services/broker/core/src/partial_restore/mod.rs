//! The restore of one topic or queue of an archive into a live cluster.

pub mod extract;
pub mod import;
pub mod state;
