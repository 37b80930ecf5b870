//! Large payloads that many receivers share, so that a fan-out holds each of them in memory once.
//!
//! [`share`] and [`copy`] return the same memory for equal bytes, and the [budget](crate::budget) charges
//! the same memory once. [`Parts`] builds the output of one receiver around such payloads.
//!
//! This module is internal to Quartet.

mod parts;
mod pool;

pub(crate) use parts::SharedFrames;
pub use parts::{Parts, SharedJson};
pub use pool::{copy, encode_once, share};

/// The size up to which each receiver gets its own copy.
const MAX_COPIED_BYTES: usize = 16 << 10;

/// Returns true if a payload of `len` bytes is shared. A copy of a smaller one costs less.
#[inline]
#[must_use]
pub const fn is_large(len: usize) -> bool {
    len > MAX_COPIED_BYTES
}
