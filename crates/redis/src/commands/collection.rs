//! The stored form of hashes, lists, sets and sorted sets.
//!
//! A collection is one record. Its content type names its type, and its value is a RESP2 array of
//! bulk strings: the elements, the fields and values in turn, or the members and scores in turn.

use bytes::{Buf as _, Bytes};
use replication::command::Record;

use crate::MAX_COLLECTION_BYTES;
use crate::error::{Error, Result};
use crate::keyspace::{Keyspace, record};
use crate::reply::{bulk, numbered};
use crate::request::header;

/// The name of the type follows.
const CONTENT_TYPE: &str = "application/vnd.quartet.redis-";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Type {
    String,
    Hash,
    List,
    Set,
    SortedSet,
}

impl Type {
    pub(super) const fn name(self) -> &'static str {
        ["string", "hash", "list", "set", "zset"][self as usize]
    }

    pub(super) fn of(record: &Record) -> Self {
        let name = record.content_type.as_deref().and_then(|it| it.strip_prefix(CONTENT_TYPE));
        let collections = [Self::Hash, Self::List, Self::Set, Self::SortedSet];
        collections.into_iter().find(|it| name == Some(it.name())).unwrap_or(Self::String)
    }

    /// Returns the record of a key, which must have this type.
    pub(super) fn get(self, keys: &mut Keyspace<'_>, key: &[u8]) -> Result<Option<Record>> {
        match keys.get(key)? {
            Some(record) if Self::of(&record) != self => Err(Error::wrong_type()),
            record => Ok(record),
        }
    }
}

pub(super) trait Collection: Default {
    const TYPE: Type;

    fn from_items(items: Vec<Bytes>) -> Option<Self>;

    fn into_items(self) -> Vec<Bytes>;

    /// A missing key is an empty collection.
    fn read(keys: &mut Keyspace<'_>, key: &[u8]) -> Result<Self> {
        Self::of(Self::TYPE.get(keys, key)?.as_ref())
    }

    fn of(record: Option<&Record>) -> Result<Self> {
        let Some(record) = record else { return Ok(Self::default()) };
        // The REST API can store any value with any content type.
        let malformed =
            || Error::generic("the stored value is not what its content type announces");
        decode(record.value.clone()).and_then(Self::from_items).ok_or_else(malformed)
    }

    /// Changes a collection and keeps its TTL. Removing the last element deletes the key.
    fn update<T>(
        keys: &mut Keyspace<'_>,
        key: &[u8],
        change: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let old = Self::TYPE.get(keys, key)?;
        let mut collection = Self::of(old.as_ref())?;
        let result = change(&mut collection)?;
        store(keys, key, Self::TYPE, &collection.into_items(), old).map(|()| result)
    }
}

fn store(
    keys: &mut Keyspace<'_>,
    key: &[u8],
    of: Type,
    items: &[Bytes],
    old: Option<Record>,
) -> Result<()> {
    if items.is_empty() {
        return old.map_or(Ok(()), |_| keys.change(key, None));
    }
    let mut value = Vec::with_capacity(items.iter().map(|item| item.len() + 8).sum());
    numbered(b'*', items.len(), &mut value);
    items.iter().for_each(|item| bulk(b'$', item, &mut value));
    if value.len() > MAX_COLLECTION_BYTES {
        return Err(Error::too_large(&format!("the {}", of.name()), MAX_COLLECTION_BYTES));
    }
    match old {
        Some(old) if old.value == value => Ok(()),
        Some(old) => keys.put(key, Record { value: value.into(), ..old }),
        None => {
            keys.put(key, record(value.into(), Some(&format!("{CONTENT_TYPE}{}", of.name())), None))
        }
    }
}

fn decode(mut value: Bytes) -> Option<Vec<Bytes>> {
    fn length(value: &mut Bytes, kind: u8) -> Option<usize> {
        let (number, len) = header(value, "").ok()?.filter(|_| value[0] == kind)?;
        value.advance(len);
        number.try_into().ok()
    }
    let count = length(&mut value, b'*')?;
    let item = |_| {
        let len = length(&mut value, b'$').filter(|len| len.saturating_add(2) <= value.len())?;
        let item = value.split_to(len);
        value.advance(2);
        Some(item)
    };
    (0..count).map(item).collect::<Option<_>>().filter(|_| value.is_empty())
}

/// Returns the items in pairs, unless one is left over.
pub(super) fn paired(items: Vec<Bytes>) -> Option<impl Iterator<Item = (Bytes, Bytes)>> {
    let mut items = items.len().is_multiple_of(2).then_some(items)?.into_iter();
    Some(std::iter::from_fn(move || items.next().zip(items.next())))
}
