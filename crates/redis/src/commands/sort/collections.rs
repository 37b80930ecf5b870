//! The collections that `SORT` reads.

use bytes::Bytes;

use crate::collections::{Dictionary, List, SortedSet, Type};
use crate::error::{Error, Result};
use crate::keyspace::Keyspace;

/// Returns the elements of a list in order, those of a sorted set by score, or those of a set in the
/// order of their bytes.
pub(super) fn read_elements(keyspace: &mut Keyspace<'_>, key: &Bytes) -> Result<Vec<Bytes>> {
    let Some(record) = keyspace.get(key)? else { return Ok(Vec::new()) };
    match Type::of(&record) {
        Type::List => {
            let list = List::open(keyspace, key)?;
            list.range(keyspace, 0..list.len())
        }
        Type::Set => {
            let pairs = Dictionary::open_set(keyspace, key)?.all(keyspace)?;
            let mut members: Vec<Bytes> = pairs.into_iter().map(|pair| pair.field).collect();
            members.sort_unstable();
            Ok(members)
        }
        Type::SortedSet => {
            let mut set = SortedSet::open(keyspace, key)?;
            let entries = set.range(keyspace, 0..set.len())?;
            Ok(entries.into_iter().map(|entry| entry.member).collect())
        }
        Type::String | Type::Hash | Type::Stream => Err(Error::wrong_type()),
    }
}

/// Returns the value of a field, or `None` if `key` is not a hash that has it.
pub(super) fn read_field(
    keyspace: &mut Keyspace<'_>,
    key: &Bytes,
    field: &[u8],
) -> Result<Option<Bytes>> {
    if keyspace.get(key)?.is_none_or(|record| Type::of(&record) != Type::Hash) {
        return Ok(None);
    }
    let value = Dictionary::open_hash(keyspace, key)?.get(keyspace, field)?;
    // A slice would keep a whole compact hash in memory.
    Ok(value.map(|value| Bytes::copy_from_slice(&value)))
}
