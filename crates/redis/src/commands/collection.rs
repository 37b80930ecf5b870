//! The stored form of hashes, lists, sets and sorted sets.
//!
//! A collection is one record. Its content type names its type, and its value is a RESP2 array of
//! bulk strings: the elements, the fields and values in turn, or the members and scores in turn.

use bytes::{Buf as _, Bytes};
use replication::command::Record;

use crate::MAX_COLLECTION_BYTES;
use crate::error::{Error, Result};
use crate::keyspace::{Keyspace, new_record};
use crate::reply::{write_bulk, write_number};
use crate::request::{LINE_END, parse_header};

/// The content type of a collection is this prefix, followed by the name of its type.
const CONTENT_TYPE_PREFIX: &str = "application/vnd.quartet.redis-";
/// The usual size of the header and the line ends of a short item.
const ITEM_FRAMING_BYTES: usize = 8;

/// The type of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Type {
    String,
    Hash,
    List,
    Set,
    SortedSet,
}

impl Type {
    const COLLECTIONS: [Self; 4] = [Self::Hash, Self::List, Self::Set, Self::SortedSet];

    /// Returns the name that `TYPE` reports, which is also part of the stored content type.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Hash => "hash",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "zset",
        }
    }

    /// A record with any other content type, or with none, is a string.
    pub(super) fn of(record: &Record) -> Self {
        Self::of_content_type(record.content_type.as_deref().unwrap_or_default())
    }

    fn of_content_type(content_type: &str) -> Self {
        let Some(name) = content_type.strip_prefix(CONTENT_TYPE_PREFIX) else {
            return Self::String;
        };
        let collection = Self::COLLECTIONS.into_iter().find(|candidate| candidate.name() == name);
        collection.unwrap_or(Self::String)
    }

    /// Returns the record of a key, which must have this type.
    pub(super) fn get(self, keyspace: &mut Keyspace<'_>, key: &[u8]) -> Result<Option<Record>> {
        match keyspace.get(key)? {
            Some(record) if Self::of(&record) != self => Err(Error::wrong_type()),
            record => Ok(record),
        }
    }
}

/// The type of a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CollectionType {
    /// Fields with values.
    Hash,
    /// Elements in order.
    List,
    /// Distinct members.
    Set,
    /// Distinct members with scores.
    SortedSet,
}

/// A collection that was read through the REST API.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredCollection {
    /// The type that the content type announces.
    pub collection_type: CollectionType,
    /// The elements, the fields and values in turn, or the members and scores in turn.
    pub items: Vec<Bytes>,
}

impl StoredCollection {
    /// Returns `None` for a string, and for a value that is not what its content type announces.
    #[must_use]
    pub fn decode(content_type: &str, value: Bytes) -> Option<Self> {
        let collection_type = match Type::of_content_type(content_type) {
            Type::String => return None,
            Type::Hash => CollectionType::Hash,
            Type::List => CollectionType::List,
            Type::Set => CollectionType::Set,
            Type::SortedSet => CollectionType::SortedSet,
        };
        let collection = Self { collection_type, items: decode(value)? };
        let is_complete = collection.items.len().is_multiple_of(collection.items_per_element());
        is_complete.then_some(collection)
    }

    /// Returns the items of each element: two in a hash or a sorted set, and otherwise one.
    pub fn elements(&self) -> std::slice::Chunks<'_, Bytes> {
        self.items.chunks(self.items_per_element())
    }

    const fn items_per_element(&self) -> usize {
        match self.collection_type {
            CollectionType::Hash | CollectionType::SortedSet => 2,
            CollectionType::List | CollectionType::Set => 1,
        }
    }
}

/// A collection in memory. A missing key is an empty collection.
pub(super) trait Collection: Default {
    const TYPE: Type;

    /// Builds the collection from the items of its stored array. Returns `None` if they are invalid.
    fn from_items(items: Vec<Bytes>) -> Option<Self>;

    fn into_items(self) -> Vec<Bytes>;

    fn read(keyspace: &mut Keyspace<'_>, key: &[u8]) -> Result<Self> {
        let record = Self::TYPE.get(keyspace, key)?;
        Self::from_record(record.as_ref())
    }

    fn from_record(record: Option<&Record>) -> Result<Self> {
        let Some(record) = record else { return Ok(Self::default()) };
        // The REST API can store any value with any content type.
        decode(record.value.clone()).and_then(Self::from_items).ok_or_else(|| {
            Error::generic("the stored value is not what its content type announces")
        })
    }

    /// Changes a collection and keeps its TTL. Removing the last element deletes the key.
    fn update<T>(
        keyspace: &mut Keyspace<'_>,
        key: &[u8],
        change: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        update(keyspace, key, IfUnchanged::Ignore, change)
    }

    /// Like [`Self::update`], for a command that `WATCH` counts as a change even if the collection
    /// stays the same, such as an `HSET` of the current value.
    fn overwrite<T>(
        keyspace: &mut Keyspace<'_>,
        key: &[u8],
        change: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        update(keyspace, key, IfUnchanged::AbortWatchers, change)
    }
}

/// The effect of an update that leaves an existing collection as it is. It is never written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfUnchanged {
    Ignore,
    AbortWatchers,
}

fn update<C: Collection, T>(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    if_unchanged: IfUnchanged,
    change: impl FnOnce(&mut C) -> Result<T>,
) -> Result<T> {
    let old_record = C::TYPE.get(keyspace, key)?;
    let mut collection = C::from_record(old_record.as_ref())?;
    let result = change(&mut collection)?;
    store(keyspace, key, C::TYPE, &collection.into_items(), old_record, if_unchanged)?;
    Ok(result)
}

/// Writes the items of a collection, unless `old_record` already has them.
fn store(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    collection_type: Type,
    items: &[Bytes],
    old_record: Option<Record>,
    if_unchanged: IfUnchanged,
) -> Result<()> {
    if items.is_empty() {
        if old_record.is_some() {
            keyspace.delete(key)?;
        }
        return Ok(());
    }
    let value = encode(items);
    let type_name = collection_type.name();
    if value.len() > MAX_COLLECTION_BYTES {
        return Err(Error::too_large(&format!("the {type_name}"), MAX_COLLECTION_BYTES));
    }
    match old_record {
        Some(old_record) if old_record.value == value => {
            if if_unchanged == IfUnchanged::AbortWatchers {
                keyspace.abort_watchers(key);
            }
            Ok(())
        }
        Some(old_record) => keyspace.put(key, Record { value: value.into(), ..old_record }),
        None => {
            let content_type = Some(format!("{CONTENT_TYPE_PREFIX}{type_name}"));
            keyspace.put(key, Record { content_type, ..new_record(value.into()) })
        }
    }
}

fn encode(items: &[Bytes]) -> Vec<u8> {
    let capacity = items.iter().map(|item| item.len() + ITEM_FRAMING_BYTES).sum();
    let mut value = Vec::with_capacity(capacity);
    write_number(b'*', items.len(), &mut value);
    for item in items {
        write_bulk(b'$', item, &mut value);
    }
    value
}

/// Returns the items as slices of `value`, or `None` if it is not exactly one array of bulk strings.
fn decode(mut value: Bytes) -> Option<Vec<Bytes>> {
    let count = take_length(&mut value, b'*')?;
    // The count is not trusted, so it reserves no memory.
    let mut items = Vec::new();
    for _ in 0..count {
        let len = take_length(&mut value, b'$')?;
        if len.saturating_add(LINE_END.len()) > value.len() {
            return None;
        }
        items.push(value.split_to(len));
        value.advance(LINE_END.len());
    }
    value.is_empty().then_some(items)
}

/// Removes a header line that starts with `marker`, and returns the length that it announces.
fn take_length(value: &mut Bytes, marker: u8) -> Option<usize> {
    if value.first() != Some(&marker) {
        return None;
    }
    let Ok(Some(header)) = parse_header(value, "stored") else { return None };
    value.advance(header.line_len);
    usize::try_from(header.number).ok()
}

/// Returns the items in pairs, unless one is left over.
pub(super) fn paired(items: Vec<Bytes>) -> Option<impl Iterator<Item = (Bytes, Bytes)>> {
    if !items.len().is_multiple_of(2) {
        return None;
    }
    let mut items = items.into_iter();
    Some(std::iter::from_fn(move || items.next().zip(items.next())))
}
