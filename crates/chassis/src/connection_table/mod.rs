//! The table of a node's open connections, which the listeners fill. [`crate::connections`] is its
//! public interface.

pub(crate) mod consumers;
pub(crate) mod listing;

pub(crate) use listing::{Connections, Listing, Registration};
