//! The record at the key of a collection: either the whole compact collection, or a header.

use bytes::Bytes;
use replication::command::Record;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::compact::{self, ITEM_FRAMING_BYTES};
use super::{ElementStore, Type, corrupt};
use crate::elements::{HEADER_TYPE_PREFIX, Header};
use crate::error::{Error, Result};
use crate::key_type::CONTENT_TYPE_PREFIX;
use crate::keyspace::{Keyspace, new_record};
use crate::{MAX_COLLECTION_BYTES, MAX_ELEMENT_WRITE_BYTES, MAX_VALUE_BYTES};

/// A write converts a collection that has more elements or bytes than this.
pub(super) const MAX_COMPACT_ELEMENTS: usize = 128;
const MAX_COMPACT_BYTES: usize = 4 << 10;
/// The most that the keys and the framing of an element add to a write.
const ELEMENT_OVERHEAD_BYTES: usize = 96;

/// The content of a key. `Index` is the part of the header that depends on the type.
pub(crate) enum Stored<Index> {
    /// The items of the array. A missing key has none.
    Compact(Vec<Bytes>),
    Large(ElementStore, Index),
}

/// The key of an open collection.
pub(crate) struct KeyRecord {
    name: Bytes,
    collection_type: Type,
    /// The record that the collection was opened from. Saving keeps its TTL.
    old: Option<Record>,
    /// The collection takes the place of whatever the key holds.
    is_replacement: bool,
}

impl KeyRecord {
    /// Reads a key, which must be missing or have `collection_type`.
    pub(crate) fn open<Index: DeserializeOwned>(
        keyspace: &mut Keyspace<'_>,
        name: &Bytes,
        collection_type: Type,
    ) -> Result<(Self, Stored<Index>)> {
        let old = collection_type.get(keyspace, name)?;
        let stored = match &old {
            None => Stored::Compact(Vec::new()),
            Some(record) if Header::is_header(record) => {
                let header = Header::decode(&record.value).ok_or_else(corrupt)?;
                let index = postcard::from_bytes(&header.index).map_err(|_| corrupt())?;
                Stored::Large(ElementStore::open(header.id), index)
            }
            Some(record) => {
                let items = compact::decode(record.value.clone()).ok_or_else(compact::malformed)?;
                Stored::Compact(items)
            }
        };
        Ok((Self { name: name.clone(), collection_type, old, is_replacement: false }, stored))
    }

    /// Opens a key of any type for a new collection without a TTL, which takes its place when saved.
    pub(crate) fn replace(
        keyspace: &mut Keyspace<'_>,
        name: &Bytes,
        collection_type: Type,
    ) -> Result<Self> {
        // A token without a prefix for the key gets its error before any element is written.
        keyspace.locate(name)?;
        Ok(Self { name: name.clone(), collection_type, old: None, is_replacement: true })
    }

    pub(crate) const fn collection_type(&self) -> Type {
        self.collection_type
    }

    /// Deletes the key, if it exists.
    pub(crate) fn delete(&self, keyspace: &mut Keyspace<'_>) -> Result<()> {
        if self.is_replacement {
            return keyspace.remove_and_notify(&self.name).map(drop);
        }
        if self.old.is_some() { keyspace.delete(&self.name) } else { Ok(()) }
    }

    /// Returns whether a collection of `len` elements with `content_bytes` is saved in compact form.
    ///
    /// A conversion adds bytes, so a full store would reject the write even if that removes elements.
    pub(super) fn stays_compact(
        &self,
        keyspace: &Keyspace<'_>,
        len: usize,
        content_bytes: usize,
    ) -> bool {
        let converted_bytes = 2 * content_bytes + len * ELEMENT_OVERHEAD_BYTES;
        if self.is_oversized() && converted_bytes > MAX_ELEMENT_WRITE_BYTES {
            return true;
        }
        let bytes = content_bytes + len * ITEM_FRAMING_BYTES;
        let is_small = len <= MAX_COMPACT_ELEMENTS && bytes <= MAX_COMPACT_BYTES;
        is_small || !keyspace.store.supports_elements() || keyspace.store.is_full()
    }

    /// Returns whether the REST API has stored a larger value than a command could. Its conversion may not
    /// fit into one write, and commands must still be able to shrink it.
    fn is_oversized(&self) -> bool {
        self.old.as_ref().is_some_and(|old| old.value.len() > MAX_COLLECTION_BYTES)
    }

    /// Stores `items` as one value. If the key has that value already, only `WATCH` sees a change.
    pub(super) fn put_compact(&self, keyspace: &mut Keyspace<'_>, items: &[Bytes]) -> Result<()> {
        let value = compact::encode(items);
        let type_name = self.collection_type.name();
        let max_bytes = if self.is_oversized() { MAX_VALUE_BYTES } else { MAX_COLLECTION_BYTES };
        if value.len() > max_bytes {
            return Err(if keyspace.store.is_full() {
                Error::disk_full()
            } else if keyspace.store.supports_elements() {
                Error::too_large(&format!("the {type_name}"), max_bytes)
            } else {
                let error = Error::too_large(&format!("the {type_name}"), max_bytes);
                Error::fatal(format_args!(
                    "{error}. The limit ends when `quartet replica status` lists no node to upgrade"
                ))
            });
        }
        if self.old.as_ref().is_some_and(|old| old.value == value) {
            keyspace.abort_watchers(&self.name);
            return Ok(());
        }
        self.put(keyspace, [CONTENT_TYPE_PREFIX, type_name].concat(), value.into())
    }

    /// Stores a header, and the owner record of an id that `elements` has been assigned meanwhile.
    pub(crate) fn put_header(
        &self,
        keyspace: &mut Keyspace<'_>,
        elements: &ElementStore,
        index: &impl Serialize,
    ) -> Result<()> {
        let header = Header { id: elements.id(), index: super::encode(index) };
        let content_type = [HEADER_TYPE_PREFIX, self.collection_type.name()].concat();
        self.put(keyspace, content_type, header.encode())?;
        elements.record_owner(keyspace, &self.name)
    }

    fn put(&self, keyspace: &mut Keyspace<'_>, content_type: String, value: Bytes) -> Result<()> {
        let expires_at_ms = self.old.as_ref().and_then(|old| old.expires_at_ms);
        let record =
            Record { expires_at_ms, content_type: Some(content_type), ..new_record(value) };
        keyspace.put(&self.name, record)
    }
}
