//! Reads of Redis collections and streams for the REST API.
//!
//! **Invariant:** no record that leaves this module is a header. A large collection becomes the record
//! that it would be in compact form, or one without a value whose content type says so.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use api::replica::ELEMENTS_CONTENT_TYPE;
use bytes::Bytes;
use redis::elements::is_header;
use redis::inspect::{self, ElementPage, PageError, PageLimits};
use replication::Position;
use replication::command::Record;

use crate::store::elements::StoredRecords;
use crate::store::engine::{EngineError, Snapshot};
use crate::view::{Page, Range, View};

/// Maximum size of a collection whose value a listing or a read of several keys includes.
const MAX_LISTED_COLLECTION_BYTES: usize = 1 << 20;
/// Maximum size of the elements that one request reads only to find that a collection is too large.
const MAX_WASTED_BYTES: usize = 16 << 20;
/// The size at which one range read of element records ends.
const RANGE_BYTES: usize = 256 << 10;

/// Returns whether a record stands for a collection or a stream whose value is omitted.
pub(crate) fn is_omitted(record: &Record) -> bool {
    let content_type = record.content_type.as_deref().unwrap_or_default();
    record.value.is_empty() && content_type.starts_with(ELEMENTS_CONTENT_TYPE)
}

/// Returns the content type that clients see in place of that of a header, if they get no value.
pub(crate) fn omitted_content_type(header_type: &str) -> String {
    match inspect::header_type_name(header_type) {
        Some(name) => format!("{ELEMENTS_CONTENT_TYPE}; type={name}"),
        None => ELEMENTS_CONTENT_TYPE.to_owned(),
    }
}

/// Returns the compact form of the large collection at `key`, even if it has expired. Returns `None`
/// for a stream, and for a collection that is unreadable or does not fit into one record.
pub(crate) fn stored_value(
    snapshot: &dyn Snapshot,
    key: &[u8],
) -> Result<Option<Bytes>, EngineError> {
    let mut records = StoredRecords::new(snapshot);
    let value = inspect::read_compact_value(&mut records, &key[1..], redis::MAX_COLLECTION_BYTES);
    records.check_engine()?;
    Ok(value.unwrap_or_default())
}

/// Returns the record that a collection with this header and value would have in compact form.
pub(crate) fn compact_record(header: &Record, value: Bytes) -> Record {
    let type_name = header.content_type.as_deref().and_then(inspect::header_type_name);
    Record { content_type: type_name.map(inspect::compact_content_type), value, ..*header }
}

fn omitted_record(header: &Record) -> Record {
    let content_type = header.content_type.as_deref().map(omitted_content_type);
    Record { content_type, value: Bytes::new(), ..*header }
}

/// A page of elements, with the record at their key.
pub(crate) struct KeyElements {
    pub(crate) version: Position,
    pub(crate) expires_at_ms: Option<u64>,
    /// The key has element records, which no client can have malformed.
    pub(crate) is_large: bool,
    pub(crate) page: Result<ElementPage, PageError>,
}

impl KeyElements {
    pub(super) fn bytes(&self) -> usize {
        self.page.as_ref().map_or(0, |page| page.bytes)
    }
}

/// Reads keys with their elements from one snapshot. Its methods block.
pub(super) struct SnapshotReader<'a> {
    view: &'a View,
    snapshot: Arc<dyn Snapshot>,
    now_ms: u64,
    /// The first error of the engine. The `redis` crate sees only that a read has failed.
    failure: Option<EngineError>,
    read_bytes: usize,
    wasted_bytes: usize,
}

impl<'a> SnapshotReader<'a> {
    pub(super) fn new(view: &'a View, now_ms: u64) -> Result<Self, EngineError> {
        let snapshot = view.engine.snapshot()?;
        Ok(Self { view, snapshot, now_ms, failure: None, read_bytes: 0, wasted_bytes: 0 })
    }

    /// Returns the position at which all reads are consistent.
    pub(super) fn position(&self) -> Position {
        self.snapshot.applied().head.position.max(self.view.visible)
    }

    fn live_record(&self, key: &Bytes) -> Result<Option<Record>, EngineError> {
        let (record, _) = self.view.get_in(&*self.snapshot, key)?;
        Ok(record.filter(|record| record.is_live(self.now_ms)))
    }

    /// Reads a key, and assembles a collection of up to `max_bytes`.
    pub(super) fn value(
        &mut self,
        key: &Bytes,
        max_bytes: usize,
    ) -> Result<Option<Record>, EngineError> {
        let Some(record) = self.live_record(key)? else { return Ok(None) };
        self.assemble(key, record, max_bytes).map(Some)
    }

    /// Reads those of `keys` that exist. The page is incomplete if their values exceed `max_bytes`.
    pub(super) fn values(
        &mut self,
        keys: Vec<Bytes>,
        max_bytes: usize,
    ) -> Result<Page, EngineError> {
        let mut page = Page::default();
        let mut bytes = 0;
        for key in keys {
            let Some(record) = self.value(&key, MAX_LISTED_COLLECTION_BYTES)? else { continue };
            bytes += record.value.len();
            if bytes > max_bytes {
                page.more = true;
                break;
            }
            page.records.push((key, record));
        }
        Ok(page)
    }

    /// Lists the keys of `range`. The assembled values count against its size limit.
    pub(super) fn page(&mut self, range: &Range) -> Result<Page, EngineError> {
        let (stored, _) = self.view.list_in(&*self.snapshot, range, self.now_ms)?;
        if !stored.records.iter().any(|(_, record)| is_header(record)) {
            return Ok(stored);
        }
        let mut page = Page { records: Vec::new(), more: stored.more };
        let mut bytes = 0;
        for (key, record) in stored.records {
            if self.wasted_bytes > MAX_WASTED_BYTES {
                return Ok(Page { more: true, ..page });
            }
            let record = if range.keys_only && is_header(&record) {
                compact_record(&record, Bytes::new())
            } else {
                self.assemble(&key, record, MAX_LISTED_COLLECTION_BYTES)?
            };
            bytes += key.len() + record.value.len();
            if bytes > range.max_bytes && !page.records.is_empty() {
                return Ok(Page { more: true, ..page });
            }
            page.records.push((key, record));
        }
        Ok(page)
    }

    /// Reads a page of the elements of `key`, if that exists.
    pub(super) fn elements(
        &mut self,
        key: &Bytes,
        cursor: Option<&[u8]>,
        limits: PageLimits,
    ) -> Result<Option<KeyElements>, EngineError> {
        let Some(record) = self.live_record(key)? else { return Ok(None) };
        let page = inspect::read_page(self, &key[1..], cursor, limits);
        if let Some(error) = self.failure.take() {
            return Err(error);
        }
        let Record { version, expires_at_ms, .. } = record;
        Ok(Some(KeyElements { version, expires_at_ms, is_large: is_header(&record), page }))
    }

    /// Replaces a header, and returns any other record as it is.
    fn assemble(
        &mut self,
        key: &Bytes,
        record: Record,
        max_bytes: usize,
    ) -> Result<Record, EngineError> {
        if !is_header(&record) {
            return Ok(record);
        }
        if self.wasted_bytes > MAX_WASTED_BYTES {
            return Ok(omitted_record(&record));
        }
        self.read_bytes = 0;
        let value = inspect::read_compact_value(self, &key[1..], max_bytes);
        if let Some(error) = self.failure.take() {
            return Err(error);
        }
        // An unreadable collection must not hide the other keys. A read of its elements reports it.
        if let Ok(Some(value)) = value {
            return Ok(compact_record(&record, value));
        }
        self.wasted_bytes += self.read_bytes;
        Ok(omitted_record(&record))
    }

    fn check<T>(&mut self, result: Result<T, EngineError>) -> Result<T, redis::Error> {
        result.map_err(|error| {
            self.failure.get_or_insert(error);
            redis::Error::fatal("ERR the storage engine failed")
        })
    }
}

impl redis::Store for SnapshotReader<'_> {
    /// No read depends on the wall clock.
    fn time_ms(&self) -> (u64, u64) {
        (self.now_ms, self.now_ms)
    }

    fn is_writable(&self) -> bool {
        false
    }

    fn get(&mut self, key: &Bytes) -> Result<Option<Record>, redis::Error> {
        let record = self.live_record(key);
        let record = self.check(record)?;
        self.read_bytes += key.len() + record.as_ref().map_or(0, |record| record.value.len());
        Ok(record)
    }

    fn list(
        &mut self,
        prefix: &Bytes,
        start: Bound<Bytes>,
        limit: usize,
    ) -> Result<(Vec<(Bytes, Record)>, bool), redis::Error> {
        let prefix = prefix.clone();
        let range = Range { prefix, start, limit, max_bytes: RANGE_BYTES, keys_only: false };
        let listed = self.view.list_in(&*self.snapshot, &range, self.now_ms);
        let (page, _) = self.check(listed)?;
        for (key, record) in &page.records {
            self.read_bytes += key.len() + record.value.len();
        }
        Ok((page.records, page.more))
    }

    fn list_with_values(
        &mut self,
        prefix: &Bytes,
        start: Bound<Bytes>,
        limit: usize,
    ) -> Result<(Vec<(Bytes, Record)>, bool), redis::Error> {
        self.list(prefix, start, limit)
    }

    fn watch(&mut self, _: &Bytes) -> Arc<AtomicU64> {
        Arc::default()
    }

    fn reserve(&mut self, _: usize) -> bool {
        true
    }
}
