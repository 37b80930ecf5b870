//! Finds damaged files in a running node, and repairs the log. [`crate::divergence`] repairs the
//! state.

pub(crate) mod scrub;
pub(crate) mod segments;
