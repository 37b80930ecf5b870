//! TODO

pub mod keyed;
pub(crate) mod offsets;
pub mod spans;
