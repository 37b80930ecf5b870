//! Converts the collections of a snapshot file into element records.
//!
//! Each collection gets a new id, whatever its header says, so no file can make two keys share elements.

use bytes::Bytes;
use redis::elements::{self, COUNTER_KEY, CollectionId};
use replication::Position;
use replication::command::Record;

use crate::store::elements::Element;

/// No subkey is that long. The engine panics at a key of 64 KiB.
const MAX_SUBKEY_BYTES: usize = 4096;

/// The collections of one group's snapshot.
#[derive(Default)]
pub(super) struct CollectionLoader {
    /// The last id that was assigned, with the version of its header.
    last_id: Option<(CollectionId, Position)>,
    /// The collection whose elements may follow.
    open: Option<OpenCollection>,
}

struct OpenCollection {
    key: Bytes,
    id: CollectionId,
    /// The version of the header, which the element records get too.
    version: Position,
    last_subkey: Bytes,
}

const fn element_record(value: Bytes, version: Position) -> Record {
    Record { version, expires_at_ms: None, content_type: None, value }
}

impl CollectionLoader {
    /// Adds the record of a key to `chunk`, and its owner record if it is a header.
    pub(super) fn add_key(
        &mut self,
        key: Bytes,
        mut record: Record,
        chunk: &mut Vec<(Bytes, Record)>,
    ) -> Result<(), &'static str> {
        self.open = None;
        if elements::is_header(&record) {
            let id = self.last_id.map_or(CollectionId::FIRST, |(id, _)| id.next());
            record.value = id
                .assign_to(&record.value)
                .ok_or("the header of the collection is corrupt, or requires a newer version")?;
            let version = record.version;
            chunk.push((id.owner_key(), element_record(key.clone(), version)));
            self.last_id = Some((id, version));
            self.open =
                Some(OpenCollection { key: key.clone(), id, version, last_subkey: Bytes::new() });
        }
        chunk.push((key, record));
        Ok(())
    }

    /// Returns the stored key of the collection whose elements may follow.
    pub(super) fn open_key(&self) -> Option<&Bytes> {
        self.open.as_ref().map(|open| &open.key)
    }

    pub(super) fn add_element(
        &mut self,
        Element { subkey, value }: Element,
        chunk: &mut Vec<(Bytes, Record)>,
    ) -> Result<(), &'static str> {
        let open = self.open.as_mut().ok_or("an element must follow the key of its collection")?;
        if subkey <= open.last_subkey || subkey.len() > MAX_SUBKEY_BYTES {
            return Err("the element is out of order, or `element` is too long");
        }
        chunk.push((open.id.record_key(&subkey), element_record(value, open.version)));
        open.last_subkey = subkey;
        Ok(())
    }

    /// Adds the counter of ids to `chunk`, if there was a collection.
    pub(super) fn finish(self, chunk: &mut Vec<(Bytes, Record)>) {
        if let Some((id, version)) = self.last_id {
            let counter = element_record(id.counter_value(), version);
            chunk.push((Bytes::from_static(COUNTER_KEY), counter));
        }
    }
}
