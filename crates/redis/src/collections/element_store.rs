//! The [element records](crate::elements) of one collection, by subkey.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use replication::command::Record;

use super::corrupt;
use crate::elements::{COUNTER_KEY, CollectionId, Header};
use crate::error::Result;
use crate::keyspace::Keyspace;

/// The number of records that a scan requests from the store at a time.
const PAGE_RECORDS: usize = 512;

/// The records of one collection. The first put assigns the id.
#[derive(Clone, Copy, Default)]
pub(crate) struct ElementStore {
    id: Option<CollectionId>,
    /// The id has no owner record yet.
    is_new: bool,
}

impl ElementStore {
    pub(super) const fn open(id: Option<CollectionId>) -> Self {
        Self { id, is_new: false }
    }

    pub(crate) const fn id(&self) -> Option<CollectionId> {
        self.id
    }

    pub(crate) fn get(&self, keyspace: &mut Keyspace<'_>, subkey: &[u8]) -> Result<Option<Bytes>> {
        let Some(id) = self.id else { return Ok(None) };
        keyspace.get_element(&id.record_key(subkey))
    }

    pub(crate) fn put(
        &mut self,
        keyspace: &mut Keyspace<'_>,
        subkey: &[u8],
        value: Bytes,
    ) -> Result<()> {
        let id = self.assign_id(keyspace)?;
        keyspace.put_element(id.record_key(subkey), value)
    }

    pub(crate) fn delete(&self, keyspace: &mut Keyspace<'_>, subkey: &[u8]) -> Result<()> {
        let Some(id) = self.id else { return Ok(()) };
        keyspace.delete_element(id.record_key(subkey))
    }

    /// Leaves the subkeys from `start` to before `end` to the sweep. The caller never reads or writes
    /// them again. `start` must not be empty.
    pub(crate) fn discard(
        &self,
        keyspace: &mut Keyspace<'_>,
        start: &[u8],
        end: &[u8],
    ) -> Result<()> {
        let Some(id) = self.id else { return Ok(()) };
        keyspace.put_element(id.discarded_range_key(start), Bytes::copy_from_slice(end))
    }

    /// Calls `visit` with the subkey and the value of up to `limit` records that have the same tag as
    /// `start`, in order from `start` on.
    ///
    /// The engine steps over every deleted record in that range until a compaction removes it, and also
    /// looks for one record after the last.
    pub(crate) fn scan(
        &self,
        keyspace: &mut Keyspace<'_>,
        start: &[u8],
        limit: usize,
        mut visit: impl FnMut(Bytes, Bytes) -> Result<ControlFlow<()>>,
    ) -> Result<()> {
        let Some(id) = self.id else { return Ok(()) };
        let prefix = id.record_key(&start[..1]);
        let mut start = Bound::Included(id.record_key(start));
        let mut remaining = limit;
        while remaining > 0 {
            let page = keyspace.element_page(&prefix, &start, remaining.min(PAGE_RECORDS))?;
            for (key, record) in page.records.into_iter().take(remaining) {
                remaining -= 1;
                if visit(CollectionId::into_subkey(key), record.value)?.is_break() {
                    return Ok(());
                }
            }
            let Some(last_key) = page.continue_after else { break };
            start = Bound::Excluded(last_key);
        }
        Ok(())
    }

    fn assign_id(&mut self, keyspace: &mut Keyspace<'_>) -> Result<CollectionId> {
        if let Some(id) = self.id {
            return Ok(id);
        }
        let id = next_id(keyspace)?;
        *self = Self { id: Some(id), is_new: true };
        Ok(id)
    }

    /// Makes the key `name` the owner of a new id.
    pub(super) fn record_owner(&self, keyspace: &mut Keyspace<'_>, name: &[u8]) -> Result<()> {
        match self.id {
            Some(id) if self.is_new => put_owner(keyspace, id, name),
            _ => Ok(()),
        }
    }
}

fn next_id(keyspace: &mut Keyspace<'_>) -> Result<CollectionId> {
    let key = Bytes::from_static(COUNTER_KEY);
    let last = match keyspace.get_element(&key)? {
        Some(value) => u64::from_be_bytes(value[..].try_into().map_err(|_| corrupt())?),
        None => 0,
    };
    let next = last.checked_add(1).ok_or_else(corrupt)?;
    keyspace.put_element(key, Bytes::copy_from_slice(&next.to_be_bytes()))?;
    Ok(CollectionId(next))
}

fn put_owner(keyspace: &mut Keyspace<'_>, id: CollectionId, name: &[u8]) -> Result<()> {
    let owner = keyspace.stored_key(name);
    keyspace.put_element(id.owner_key(), owner)
}

/// Returns the header of `record` with its id, or `None` if it has no element records.
fn header_with_id(record: &Record) -> Result<Option<(Header, CollectionId)>> {
    if !Header::is_header(record) {
        return Ok(None);
    }
    let header = Header::decode(&record.value).ok_or_else(corrupt)?;
    Ok(header.id.map(|id| (header, id)))
}

/// Stores a record of any type at the key `name`, with its elements. The caller deletes the old key.
pub(crate) fn move_to_key(keyspace: &mut Keyspace<'_>, name: &[u8], record: Record) -> Result<()> {
    if let Some((_, id)) = header_with_id(&record)? {
        put_owner(keyspace, id, name)?;
    }
    keyspace.put(name, record)
}

/// Stores a record of any type at the key `name`, with a copy of its elements.
pub(crate) fn copy_for_key(keyspace: &mut Keyspace<'_>, name: &[u8], record: Record) -> Result<()> {
    let Some((header, source)) = header_with_id(&record)? else {
        return keyspace.put(name, record);
    };
    let copy = next_id(keyspace)?;
    copy_records(keyspace, &source.record_key(&[]), |subkey| copy.record_key(subkey))?;
    // The copy includes the records of discarded ranges, so it needs those ranges too.
    copy_records(keyspace, &source.owner_key(), |start| copy.discarded_range_key(start))?;
    put_owner(keyspace, copy, name)?;
    let value = Header { id: Some(copy), ..header }.encode();
    keyspace.put(name, Record { value, ..record })
}

fn copy_records(
    keyspace: &mut Keyspace<'_>,
    prefix: &Bytes,
    key_of_copy: impl Fn(&[u8]) -> Bytes,
) -> Result<()> {
    let mut start = Bound::Included(prefix.clone());
    loop {
        let page = keyspace.element_page(prefix, &start, PAGE_RECORDS)?;
        for (key, record) in page.records {
            keyspace.put_element(key_of_copy(&CollectionId::subkey(&key)), record.value)?;
        }
        let Some(last_key) = page.continue_after else { return Ok(()) };
        start = Bound::Excluded(last_key);
    }
}
