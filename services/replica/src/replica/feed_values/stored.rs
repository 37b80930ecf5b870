//! Reads a collection from the engine, which has only committed state.

use bytes::Bytes;
use redis::elements::{CollectionId, is_header};
use redis::inspect::CollectionCopy;
use replication::Position;

use super::cache::MAX_CACHE_BYTES;
use crate::replica::collections::{compact_record, stored_value};
use crate::store::elements::CollectionRecords;
use crate::store::engine::{EngineError, Snapshot};

/// The value of a collection without elements, which in Redis is the same as an absent one.
const EMPTY_ARRAY: Bytes = Bytes::from_static(b"*0\r\n");

/// The content of a key in a snapshot of the engine.
pub(super) struct StoredKey {
    /// The key's version, or the position of the snapshot if the key is absent.
    pub(super) position: Position,
    /// The content type of the compact form.
    content_type: Option<String>,
    /// `None` if the collection is too large.
    value: Option<Bytes>,
    pub(super) copy: Option<CollectionCopy>,
}

impl StoredKey {
    pub(super) fn read(snapshot: &dyn Snapshot, key: &Bytes) -> Result<Self, EngineError> {
        let Some(record) = snapshot.get(key)? else {
            let position = snapshot.applied().head.position;
            return Ok(Self { position, content_type: None, value: None, copy: None });
        };
        let position = record.version;
        if !is_header(&record) {
            let value = Some(Bytes::copy_from_slice(&record.value));
            return Ok(Self { position, content_type: record.content_type, value, copy: None });
        }
        let value = stored_value(snapshot, key)?;
        let copy = match CollectionId::of_header(&record) {
            Some(id) if value.is_some() => read_copy(snapshot, id)?,
            Some(_) | None => None,
        };
        let content_type = compact_record(&record, Bytes::new()).content_type;
        Ok(Self { position, content_type, value, copy })
    }

    /// Returns the value of the key as a collection of this type, unless it is too large.
    pub(super) fn value_as(&self, content_type: Option<&str>) -> Option<Bytes> {
        if self.content_type.as_deref() == content_type {
            self.value.clone()
        } else {
            Some(EMPTY_ARRAY)
        }
    }

    pub(super) fn bytes(&self) -> usize {
        let copy_bytes = self.copy.as_ref().map_or(0, CollectionCopy::bytes);
        copy_bytes + self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// Returns `None` if the copy would not fit into a cache beside its value.
fn read_copy(
    snapshot: &dyn Snapshot,
    id: CollectionId,
) -> Result<Option<CollectionCopy>, EngineError> {
    let mut copy = CollectionCopy::new(id);
    let mut records = CollectionRecords::new(snapshot, id)?;
    while let Some(element) = records.read()? {
        copy.insert(&element.subkey, &element.value);
        if copy.bytes() > MAX_CACHE_BYTES - 2 * redis::MAX_COLLECTION_BYTES {
            return Ok(None);
        }
    }
    Ok(Some(copy))
}
