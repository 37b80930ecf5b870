//! TODO

pub(crate) mod follow;
pub(crate) mod relay;
pub(crate) mod serve;
