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
    last_id: Option<CollectionId>,
    /// The version of the last header.
    header_version: Option<Position>,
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
    ) {
        self.open = None;
        if elements::is_header(&record) {
            self.header_version = Some(record.version);
        }
        // A short stream has no id. An unreadable header fails the check that follows the load.
        let id = self.last_id.map_or(CollectionId::FIRST, CollectionId::next);
        if CollectionId::of_header(&record).is_some()
            && let Some(header) = id.assign_to(&record.value)
        {
            record.value = header;
            let version = record.version;
            chunk.push((id.owner_key(), element_record(key.clone(), version)));
            self.last_id = Some(id);
            self.open =
                Some(OpenCollection { key: key.clone(), id, version, last_subkey: Bytes::new() });
        }
        chunk.push((key, record));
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
        if let Some(version) = self.header_version {
            let id = self.last_id.unwrap_or(CollectionId::FIRST);
            let counter = element_record(id.counter_value(), version);
            chunk.push((Bytes::from_static(COUNTER_KEY), counter));
        }
    }
}
