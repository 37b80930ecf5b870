//! JSON decoding that crates share.

use serde::Deserialize;

/// Like [`serde_json::from_slice`].
///
/// An optimized crate normally compiles its own copy of every generic function that it calls. If the
/// function is never inlined, the crate uses the copy of a dependency that has decoded the same type.
#[inline(never)]
pub fn from_json<'a, T: Deserialize<'a>>(json: &'a [u8]) -> serde_json::Result<T> {
    serde_json::from_slice(json)
}
