//! The collections that `SORT` reads and writes. No other part of it depends on their layout.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use indexmap::IndexMap;

use crate::commands::collection::{Collection as _, Type};
use crate::commands::score_range::Entry;
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;

/// Returns the elements of a list in order, those of a sorted set by score, or those of a set in the
/// order of their bytes.
pub(super) fn read_elements(keyspace: &mut Keyspace<'_>, key: &[u8]) -> Result<Vec<Bytes>> {
    let Some(record) = keyspace.get(key)? else { return Ok(Vec::new()) };
    match Type::of(&record) {
        Type::List => Ok(VecDeque::<Bytes>::from_record(Some(&record))?.into()),
        Type::Set => Ok(BTreeSet::<Bytes>::from_record(Some(&record))?.into_iter().collect()),
        Type::SortedSet => {
            let entries = Vec::<Entry>::from_record(Some(&record))?;
            Ok(entries.into_iter().map(|entry| entry.member).collect())
        }
        Type::String | Type::Hash => Err(Error::wrong_type()),
    }
}

/// Returns the value of a field, or `None` if `key` is not a hash that has it.
pub(super) fn read_field(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    field: &[u8],
) -> Result<Option<Bytes>> {
    let record = keyspace.get(key)?.filter(|record| Type::of(record) == Type::Hash);
    let hash = IndexMap::<Bytes, Bytes>::from_record(record.as_ref())?;
    // A slice would keep the whole hash in memory.
    Ok(hash.get(field).map(|value| Bytes::copy_from_slice(value)))
}

/// Replaces a key of any type with a list that has no TTL. Without elements, it deletes the key.
pub(super) fn replace_with_list(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    elements: VecDeque<Bytes>,
) -> Result<()> {
    keyspace.remove(key)?;
    VecDeque::<Bytes>::update(keyspace, key, |list| {
        *list = elements;
        Ok(())
    })
}
