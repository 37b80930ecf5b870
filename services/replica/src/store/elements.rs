//! Reads the element records of large Redis collections and streams from the engine.
//!
//! [`redis::elements`] describes their layout.

use std::collections::HashMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use redis::elements::{self, CollectionId};
use replication::command::{Mutation, Record};

use super::engine::key_counts::stored_record_bytes;
use super::engine::{DecodedEntry, Engine, EngineError, Records, Snapshot};

/// Size of the values at which a page ends early.
const PAGE_BYTES: usize = 4 << 20;

/// Returns whether an entry changes an element record, or puts a header.
pub(crate) fn are_changed_by(entry: &DecodedEntry) -> bool {
    let is_new_format = |(key, record): &Mutation| {
        elements::is_in_space(key) || record.as_ref().is_some_and(elements::is_header)
    };
    entry.mutations.iter().any(is_new_format)
}

/// Returns whether `engine` has ever had an element record.
pub(crate) fn are_stored_in(engine: &dyn Engine) -> Result<bool, EngineError> {
    Ok(engine.get(elements::COUNTER_KEY)?.is_some())
}

/// Returns the records whose keys start with `prefix`.
pub(crate) fn with_prefix(snapshot: &dyn Snapshot, prefix: Bytes) -> Records<'_> {
    snapshot.records_with_prefix(&prefix, Bound::Included(prefix.clone()))
}

/// A record of one collection.
pub(crate) struct Element {
    pub(crate) subkey: Bytes,
    pub(crate) value: Bytes,
}

/// The records of one collection in order, without those of its discarded ranges.
pub(crate) struct CollectionRecords<'a> {
    records: Records<'a>,
    ranges: Records<'a>,
    /// The first discarded range that starts after the last record.
    next_range: Option<std::ops::Range<Bytes>>,
    /// The highest end of the earlier ranges.
    discarded_until: Bytes,
}

impl<'a> CollectionRecords<'a> {
    pub(crate) fn new(snapshot: &'a dyn Snapshot, id: CollectionId) -> Result<Self, EngineError> {
        let owner_key = id.owner_key();
        let mut records = Self {
            records: with_prefix(snapshot, id.record_key(&[])),
            ranges: snapshot.records_with_prefix(&owner_key, Bound::Excluded(owner_key.clone())),
            next_range: None,
            discarded_until: Bytes::new(),
        };
        records.read_range()?;
        Ok(records)
    }

    fn read_range(&mut self) -> Result<(), EngineError> {
        let found = self.ranges.next().transpose()?;
        self.next_range = found.map(|(key, record)| CollectionId::subkey(&key)..record.value);
        Ok(())
    }

    pub(crate) fn read(&mut self) -> Result<Option<Element>, EngineError> {
        while let Some((key, record)) = self.records.next().transpose()? {
            let subkey = CollectionId::subkey(&key);
            while let Some(range) = self.next_range.take_if(|range| range.start <= subkey) {
                self.discarded_until = range.end.max(std::mem::take(&mut self.discarded_until));
                self.read_range()?;
            }
            if subkey >= self.discarded_until {
                return Ok(Some(Element { subkey, value: record.value }));
            }
        }
        Ok(None)
    }
}

/// A snapshot of the engine, as the maintenance functions of the `redis` crate read it. No record in
/// it counts as expired.
pub(crate) struct StoredRecords<'a> {
    snapshot: &'a dyn Snapshot,
    /// The size of each record that was listed without its value.
    listed_bytes: HashMap<Bytes, u64>,
    failure: Option<EngineError>,
}

impl<'a> StoredRecords<'a> {
    pub(crate) fn new(snapshot: &'a dyn Snapshot) -> Self {
        Self { snapshot, listed_bytes: HashMap::new(), failure: None }
    }

    /// Fails if the engine has failed, which the `redis` crate sees only as an error reply.
    pub(crate) fn check_engine(&mut self) -> Result<(), EngineError> {
        self.failure.take().map_or(Ok(()), Err)
    }

    /// Returns the stored sizes of the records that were listed without values since the last call.
    pub(crate) fn take_listed_bytes(&mut self) -> HashMap<Bytes, u64> {
        std::mem::take(&mut self.listed_bytes)
    }

    fn reply_error(&mut self, error: EngineError) -> redis::Error {
        self.failure.get_or_insert(error);
        redis::Error::fatal("ERR the storage engine failed")
    }
}

/// A full page claims that more records follow, because a search for the next one could step over many
/// tombstones.
impl redis::Store for StoredRecords<'_> {
    fn time_ms(&self) -> (u64, u64) {
        (0, 0)
    }

    fn is_writable(&self) -> bool {
        false
    }

    fn supports_elements(&self) -> bool {
        true
    }

    fn get(&mut self, key: &Bytes) -> Result<Option<Record>, redis::Error> {
        self.snapshot.get(key).map_err(|error| self.reply_error(error))
    }

    fn list(
        &mut self,
        prefix: &Bytes,
        start: Bound<Bytes>,
        limit: usize,
    ) -> Result<(Vec<(Bytes, Record)>, bool), redis::Error> {
        let mut page = Vec::new();
        for found in self.snapshot.records_with_prefix(prefix, start).take(limit) {
            let (key, record) = found.map_err(|error| self.reply_error(error))?;
            self.listed_bytes.insert(key.clone(), stored_record_bytes(&key, &record));
            page.push((key, Record { value: Bytes::new(), ..record }));
        }
        let is_full = page.len() == limit;
        Ok((page, is_full))
    }

    fn list_with_values(
        &mut self,
        prefix: &Bytes,
        start: Bound<Bytes>,
        limit: usize,
    ) -> Result<(Vec<(Bytes, Record)>, bool), redis::Error> {
        let mut page = Vec::new();
        let mut bytes = 0;
        for found in self.snapshot.records_with_prefix(prefix, start) {
            let (key, record) = found.map_err(|error| self.reply_error(error))?;
            bytes += record.value.len();
            page.push((key, record));
            if page.len() >= limit || bytes >= PAGE_BYTES {
                return Ok((page, true));
            }
        }
        Ok((page, false))
    }

    fn watch(&mut self, _: &Bytes) -> Arc<AtomicU64> {
        Arc::default()
    }

    fn reserve(&mut self, _: usize) -> bool {
        true
    }
}
