//! Replacements for large generic functions that are compiled only once.
//!
//! This crate is internal to Quartet, so any release may change its items.
//!
//! The compiler copies a generic function for each type and closure that it is used with. A copy of
//! a stable sort or of `join_all` takes several KiB, and the programs would have
//! hundreds of each. These functions erase the caller's types and pass the work to a function that
//! is not generic. That costs an indirect call or an allocation, so code that runs for every message
//! keeps the originals.

mod collections;
mod join;
mod json;

pub use boxed::boxed;
pub use collections::{InsertEach, SortErased};
pub use join::join_all;
pub use json::from_json;
