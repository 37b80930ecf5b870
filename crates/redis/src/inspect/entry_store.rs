//! A store that has only the records that log entries have written for one collection.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use replication::command::Record;

use crate::error::Result;
use crate::keyspace::Store;

/// Records by stored key. None of them has a TTL.
pub(super) struct EntryStore(pub(super) BTreeMap<Bytes, Record>);

impl Store for EntryStore {
    fn time_ms(&self) -> (u64, u64) {
        (0, 0)
    }

    fn is_writable(&self) -> bool {
        false
    }

    fn get(&mut self, key: &Bytes) -> Result<Option<Record>> {
        Ok(self.0.get(key).cloned())
    }

    fn list(
        &mut self,
        prefix: &Bytes,
        start: Bound<Bytes>,
        limit: usize,
    ) -> Result<(Vec<(Bytes, Record)>, bool)> {
        let from_start = self.0.range((start, Bound::Unbounded));
        let mut found = from_start.take_while(|(key, _)| key.starts_with(prefix));
        let page =
            found.by_ref().take(limit).map(|(key, record)| (key.clone(), record.clone())).collect();
        Ok((page, found.next().is_some()))
    }

    fn watch(&mut self, _: &Bytes) -> Arc<AtomicU64> {
        Arc::default()
    }

    fn reserve(&mut self, _: usize) -> bool {
        true
    }
}
