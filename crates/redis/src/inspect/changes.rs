//! The changed elements of large collections and streams, as far as a log entry reveals them.
//!
//! An entry has the net effect of its commands: the final header of each changed collection, and the
//! element records under that header's id. It does not have what was stored before, so it names neither
//! a removed element of a list or a stream nor a removed field whose subkey is a hash.
//!
//! **Invariant:** an element is reported only under the key that holds it after the entry, and a
//! removal only if that key also held the collection before.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use replication::command::{Change, Record, Space};

use super::entry_store::EntryStore;
use super::{CollectionCopy, Element, ElementPage, PageLimits, read_page, stream};
use crate::collections::stream::Stream;
use crate::collections::{Dictionary, Entry, List, Pair, SortedSet, Type, corrupt};
use crate::elements::{CollectionId, Header, OWNER_PREFIX, RECORD_PREFIX};
use crate::error::Result;
use crate::keyspace::new_record;

/// The net effect of an entry on one collection or stream.
#[derive(Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ElementChanges {
    /// The number of elements after the entry.
    pub length: usize,
    /// The earlier content of the key no longer counts.
    pub is_replaced: bool,
    /// The other fields describe the whole change. For a list or a stream, it needs `is_replaced`.
    pub is_complete: bool,
    /// Elements were left out because of their size.
    pub is_truncated: bool,
    pub written: Vec<Element>,
    /// Each has only its field or member.
    pub removed: Vec<Element>,
}

/// The changes of the records of one collection.
#[derive(Default)]
struct RecordChanges {
    /// The collection is new, or has moved to its key.
    has_new_owner: bool,
    discarded: Vec<Range<Bytes>>,
    /// The values by subkey. `None` is a deletion.
    records: BTreeMap<Bytes, Option<Bytes>>,
}

/// The meaning of the change of one record.
pub(super) enum RecordChange {
    Written(Element),
    Removed(Element),
    /// An element was removed, and its subkey does not name it.
    RemovedUnnamed,
    /// The record is no element, but for example a page of a tree.
    Other,
}

/// The element records that one log entry changes, by collection.
pub struct EntryChanges {
    collections: BTreeMap<CollectionId, RecordChanges>,
    /// The size of the elements that may still be reported.
    remaining_bytes: usize,
}

impl EntryChanges {
    /// All results of [`Self::of_header`] together have at most `max_bytes` of elements.
    #[must_use]
    pub fn new(changes: &[Change], max_bytes: usize) -> Self {
        let mut collections = BTreeMap::<CollectionId, RecordChanges>::new();
        for change in changes {
            let (key, value) = match change {
                Change::Put { key, value, .. } => (key, Some(value.clone())),
                Change::Delete { key } => (key, None),
            };
            if let Some((id, _)) = CollectionId::split_key(RECORD_PREFIX, key) {
                collections.entry(id).or_default().records.insert(CollectionId::subkey(key), value);
            } else if let Some((id, start)) = CollectionId::split_key(OWNER_PREFIX, key)
                && let Some(value) = value
            {
                let collection = collections.entry(id).or_default();
                if start.is_empty() {
                    collection.has_new_owner = true;
                } else {
                    collection.discarded.push(CollectionId::subkey(key)..value);
                }
            }
        }
        for collection in collections.values_mut() {
            collection.discarded.sort_unstable_by(|left, right| left.start.cmp(&right.start));
        }
        Self { collections, remaining_bytes: max_bytes }
    }

    /// Applies the changes of one collection to its copy. [`Self::of_header`] consumes those changes.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn replay(&self, copy: &mut CollectionCopy) {
        let Some(changes) = self.collections.get(&copy.id()) else { return };
        for (subkey, value) in &changes.records {
            match value {
                Some(value) => copy.insert(subkey, value),
                None => copy.remove(subkey),
            }
        }
        for subkeys in &changes.discarded {
            copy.discard(subkeys);
        }
    }

    /// Returns the changes of the collection whose header the entry puts.
    ///
    /// Fails if the header or a record is corrupt, or has the format of a newer version.
    pub fn of_header(&mut self, content_type: &str, value: &Bytes) -> Result<ElementChanges> {
        let collection_type = Type::of_header(content_type).ok_or_else(corrupt)?;
        let header = Header::decode(value).ok_or_else(corrupt)?;
        let changes = header.id.and_then(|id| self.collections.remove(&id)).unwrap_or_default();
        let is_replaced = changes.has_new_owner || header.id.is_none();
        let length = length(collection_type, &header.index)?;
        let mut result = ElementChanges { length, is_replaced, ..ElementChanges::default() };

        // The records of a list lack its positions, and a stream keeps its first entries elsewhere.
        let is_sequence = matches!(collection_type, Type::List | Type::Stream);
        if is_sequence && is_replaced {
            let content_type = Some(content_type.to_owned());
            let record = Record { content_type, ..new_record(value.clone()) };
            let limits = PageLimits::new(length.max(1), self.remaining_bytes);
            if let Some(page) = changes.read_as_whole(header.id, record, limits) {
                self.remaining_bytes = self.remaining_bytes.saturating_sub(page.bytes);
                result.is_truncated = page.cursor.is_some();
                result.is_complete = page.cursor.is_none();
                result.written = page.elements;
                return Ok(result);
            }
        }

        let mut has_all_removals = true;
        for (subkey, value) in &changes.records {
            if changes.is_discarded(subkey) {
                continue;
            }
            let (element, elements) = match decode(collection_type, subkey, value.clone())? {
                RecordChange::Written(element) => (element, &mut result.written),
                RecordChange::Removed(element) if !is_replaced => (element, &mut result.removed),
                RecordChange::RemovedUnnamed => {
                    has_all_removals = false;
                    continue;
                }
                RecordChange::Removed(_) | RecordChange::Other => continue,
            };
            let Some(remaining_bytes) = self.remaining_bytes.checked_sub(element.bytes()) else {
                return Ok(ElementChanges { is_truncated: true, ..result });
            };
            self.remaining_bytes = remaining_bytes;
            elements.push(element);
        }
        let has_all_changes =
            if is_replaced { result.written.len() == length } else { has_all_removals };
        result.is_complete = has_all_changes && !is_sequence;
        Ok(result)
    }
}

impl RecordChanges {
    /// Reads the collection from these records alone. Returns `None` if an earlier entry has written a
    /// part of it.
    fn read_as_whole(
        &self,
        id: Option<CollectionId>,
        header: Record,
        limits: PageLimits,
    ) -> Option<ElementPage> {
        const KEY: &[u8] = b"collection";
        let mut records = BTreeMap::from([(Space::User.key(KEY), header)]);
        for (subkey, value) in &self.records {
            if let (Some(id), Some(value)) = (id, value) {
                records.insert(id.record_key(subkey), new_record(value.clone()));
            }
        }
        read_page(&mut EntryStore(records), KEY, None, limits).ok()
    }

    /// The ranges of a collection do not overlap.
    fn is_discarded(&self, subkey: &Bytes) -> bool {
        let after_candidate = self.discarded.partition_point(|range| range.start <= *subkey);
        self.discarded[..after_candidate].last().is_some_and(|range| range.contains(subkey))
    }
}

pub(super) fn length(collection_type: Type, index: &Bytes) -> Result<usize> {
    match collection_type {
        Type::String => Err(corrupt()),
        Type::Hash | Type::Set => Dictionary::len_of_index(index),
        Type::List => List::len_of_index(index),
        Type::SortedSet => SortedSet::len_of_index(index),
        Type::Stream => Stream::len_of_index(index),
    }
}

fn decode(collection_type: Type, subkey: &Bytes, value: Option<Bytes>) -> Result<RecordChange> {
    Ok(match (collection_type, value) {
        (Type::Stream, value) => stream::decode_change(subkey, value)?,
        (Type::List, _) if !List::is_element_subkey(subkey) => RecordChange::Other,
        (Type::List, None) => RecordChange::RemovedUnnamed,
        (Type::List, value) => RecordChange::Written(Element { value, ..Element::default() }),
        _ if !Dictionary::is_subkey(subkey) => RecordChange::Other,
        (_, None) => match Pair::field_in_subkey(subkey) {
            Some(name) => RecordChange::Removed(Element::named(collection_type, name)),
            None => RecordChange::RemovedUnnamed,
        },
        (Type::SortedSet, Some(stored)) => {
            let entry = Entry::from_stored_pair(Pair::decode(subkey, stored)?)?;
            RecordChange::Written(Element::of_scored(entry))
        }
        (_, Some(stored)) => {
            RecordChange::Written(Element::of_pair(collection_type, Pair::decode(subkey, stored)?))
        }
    })
}
