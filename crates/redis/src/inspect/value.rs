//! Assembles the compact form of a collection that is stored as element records.

use bytes::Bytes;

use super::in_database_of;
use crate::collections::{Dictionary, List, SortedSet, Type, compact, corrupt};
use crate::error::Result;
use crate::key_type::CONTENT_TYPE_PREFIX;
use crate::keyspace::{Keyspace, Store};
use crate::number::score_text;

/// The size of an empty item in the compact form.
const MIN_ITEM_BYTES: usize = b"$0\r\n\r\n".len();

/// Returns the content type of the compact form of a type, such as `hash`.
#[must_use]
pub fn compact_content_type(type_name: &str) -> String {
    [CONTENT_TYPE_PREFIX, type_name].concat()
}

/// Returns the value that the collection at `key` would have as one record. Returns `None` for a
/// stream, and if the value would exceed `max_bytes`.
///
/// The fields of a hash are in the order of their bytes, because a large hash does not keep the order
/// of their insertion.
pub fn read_compact_value(
    store: &mut dyn Store,
    key: &[u8],
    max_bytes: usize,
) -> Result<Option<Bytes>> {
    let items = in_database_of(store, key, |keyspace, name| read_items(keyspace, name, max_bytes));
    let Some(items) = items.ok_or_else(corrupt)?? else { return Ok(None) };
    Ok(encode_within(&items, max_bytes))
}

pub(super) fn encode_within(items: &[Bytes], max_bytes: usize) -> Option<Bytes> {
    let value = compact::encode(items);
    (value.len() <= max_bytes).then(|| value.into())
}

/// Returns `None` as soon as the items are known to exceed `max_bytes`.
pub(super) fn read_items(
    keyspace: &mut Keyspace<'_>,
    name: &Bytes,
    max_bytes: usize,
) -> Result<Option<Vec<Bytes>>> {
    let record = keyspace.get(name)?.ok_or_else(corrupt)?;
    let mut items = Vec::new();
    match Type::of(&record) {
        Type::String | Type::Stream => return Ok(None),
        collection_type @ (Type::Hash | Type::Set) => {
            let dictionary = Dictionary::open(keyspace, name, collection_type)?;
            if dictionary.content_bytes() + dictionary.len() * MIN_ITEM_BYTES > max_bytes {
                return Ok(None);
            }
            let mut pairs = dictionary.all(keyspace)?;
            pairs.sort_unstable_by(|left, right| left.field.cmp(&right.field));
            for pair in pairs {
                items.push(pair.field);
                if collection_type == Type::Hash {
                    items.push(pair.value);
                }
            }
        }
        Type::List => {
            let list = List::open(keyspace, name)?;
            let Some(max_content_bytes) = max_bytes.checked_sub(list.len() * MIN_ITEM_BYTES) else {
                return Ok(None);
            };
            items = list.range_within(keyspace, 0..list.len(), max_content_bytes)?;
            if items.len() < list.len() {
                return Ok(None);
            }
        }
        Type::SortedSet => {
            let mut set = SortedSet::open(keyspace, name)?;
            // A stored score is smaller than the framing of its member and its text.
            if set.element_bytes() / 2 > max_bytes {
                return Ok(None);
            }
            for entry in set.range(keyspace, 0..set.len())? {
                items.push(entry.member);
                items.push(score_text(entry.score).into());
            }
        }
    }
    Ok(Some(items))
}
