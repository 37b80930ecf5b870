//! Replays log entries on an in-memory copy of one collection, which yields its value after each entry.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use replication::command::{Record, Space};

use super::changes::length;
use super::entry_store::EntryStore;
use super::in_database_of;
use super::value::{encode_within, read_items};
use crate::collections::{Type, corrupt};
use crate::elements::{CollectionId, Header};
use crate::error::Result;
use crate::keyspace::new_record;

const KEY: &[u8] = b"collection";
/// The memory that a record needs besides its key and value.
const RECORD_OVERHEAD_BYTES: usize = 240;

/// Some or all of the element records of one collection.
///
/// The caller must [replay](super::EntryChanges::replay) every entry that changes the collection. A
/// record can then be missing, but never outdated.
///
/// This item is internal to Quartet.
#[doc(hidden)]
pub struct CollectionCopy {
    id: CollectionId,
    records: EntryStore,
    bytes: usize,
}

impl CollectionCopy {
    /// Creates a copy without records.
    #[must_use]
    pub const fn new(id: CollectionId) -> Self {
        Self { id, records: EntryStore(BTreeMap::new()), bytes: 0 }
    }

    /// Returns the id of the collection.
    #[must_use]
    pub const fn id(&self) -> CollectionId {
        self.id
    }

    /// Estimates the memory that the records use.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the value of the record with this stored key.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<&Bytes> {
        self.records.0.get(key).map(|record| &record.value)
    }

    /// Adds or replaces a record. It copies the value, which may be part of a much larger buffer.
    pub fn insert(&mut self, subkey: &[u8], value: &[u8]) {
        let key = self.id.record_key(subkey);
        let record = new_record(Bytes::copy_from_slice(value));
        self.bytes += record_bytes(&key, &record);
        if let Some(replaced) = self.records.0.insert(key.clone(), record) {
            self.bytes -= record_bytes(&key, &replaced);
        }
    }

    pub(super) fn remove(&mut self, subkey: &[u8]) {
        if let Some((key, record)) = self.records.0.remove_entry(&self.id.record_key(subkey)) {
            self.bytes -= record_bytes(&key, &record);
        }
    }

    pub(super) fn discard(&mut self, subkeys: &Range<Bytes>) {
        let keys = self.id.record_key(&subkeys.start)..self.id.record_key(&subkeys.end);
        for (key, record) in self.records.0.extract_if(keys, |_, _| true) {
            self.bytes -= record_bytes(&key, &record);
        }
    }

    /// Like [`read_compact_value`](super::read_compact_value), for the collection with this header.
    /// Fails if the copy lacks a record that the result depends on.
    pub fn value(&mut self, header: &Record, max_bytes: usize) -> Result<Option<Bytes>> {
        let stored = Record { expires_at_ms: None, ..header.clone() };
        self.records.0.insert(Space::User.key(KEY), stored);
        let items = in_database_of(&mut self.records, KEY, |keyspace, name| {
            read_items(keyspace, name, max_bytes)
        });
        self.records.0.remove(&Space::User.key(KEY));
        let Some(items) = items.ok_or_else(corrupt)?? else { return Ok(None) };
        if items.len() != item_count(header)? {
            return Err(corrupt());
        }
        Ok(encode_within(&items, max_bytes))
    }
}

fn record_bytes(key: &[u8], record: &Record) -> usize {
    key.len() + record.value.len() + RECORD_OVERHEAD_BYTES
}

/// Returns the number of items in the compact form of the collection with this header.
fn item_count(header: &Record) -> Result<usize> {
    let collection_type = Type::of(header);
    let index = Header::decode(&header.value).ok_or_else(corrupt)?.index;
    let elements = length(collection_type, &index)?;
    let has_pairs = matches!(collection_type, Type::Hash | Type::SortedSet);
    Ok(if has_pairs { 2 * elements } else { elements })
}
