//! The key space of element records, which hold the contents of large Redis collections and streams.
//!
//! The `redis` crate defines their layout. This module has the facts that the store needs.

use std::ops::Bound;

use super::engine::{DecodedEntry, Engine, EngineError};

/// The first byte of an element record's key.
pub(crate) const SPACE: u8 = b'e';

/// Returns whether a stored key is in the element space.
pub(crate) fn is_element(key: &[u8]) -> bool {
    key.first() == Some(&SPACE)
}

/// Returns whether an entry changes an element record.
pub(crate) fn are_changed_by(entry: &DecodedEntry) -> bool {
    entry.mutations.iter().any(|(key, _)| is_element(key))
}

/// Returns whether `engine` has an element record. The counter of ids is one, and is never deleted.
pub(crate) fn are_stored_in(engine: &dyn Engine) -> Result<bool, EngineError> {
    let snapshot = engine.snapshot()?;
    let first = snapshot.records_with_prefix(&[SPACE], Bound::Unbounded).next();
    Ok(first.transpose()?.is_some())
}
