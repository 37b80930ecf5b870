//! The two stores that Redis commands run against: the driver's state, and a published view.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use chassis::budget::Charge;
use chassis::clock_file::Skew;
use redis::Error;
use replication::command::Record;
use replication::{Index, Position};

use crate::config::Settings;
use crate::driver::is_over_limit;
use crate::features::FeatureGate;
use crate::recent_reads::RecentReads;
use crate::replica::ReplicaHandle;
use crate::store::engine::{EngineError, Snapshot};
use crate::time::GroupTime;
use crate::view::{Page, Range, View};
use crate::write::{Effects, State, WriteError};

/// The size at which a page of element records ends.
const PAGE_BYTES: usize = 256 << 10;

/// Maximum size of one write, request or reply, whatever the memory budget is.
const MAX_LONG_WRITE_BYTES: u64 = 2 << 30;

/// Returns the memory that one command may use.
pub(super) fn budget_bytes(config: &Settings) -> usize {
    config.base.limits.max_buffered_bytes.min(MAX_LONG_WRITE_BYTES) as usize
}

/// Adapts a [`State`]. A failure of the engine fails the whole run.
pub(super) struct Store<'a> {
    pub(super) state: &'a mut dyn State,
    pub(super) is_writable: bool,
    /// The run is on a blocking thread.
    pub(super) has_own_thread: bool,
    pub(super) features: &'a FeatureGate,
    pub(super) recent_reads: &'a RecentReads,
    pub(super) time: &'a GroupTime,
    /// The group time at which the current command sees keys expire.
    pub(super) now_ms: u64,
    /// The offset of the group time from the wall clock.
    pub(super) skew: Skew,
    pub(super) charge: Charge,
    pub(super) replica: &'a ReplicaHandle,
    pub(super) failure: Option<EngineError>,
    /// A command must not show what a failover can undo, even on a replica.
    pub(super) requires_commit: bool,
}

impl Store<'_> {
    fn check<T>(&mut self, result: Result<T, EngineError>) -> Result<T, Error> {
        result.map_err(|error| {
            self.failure.get_or_insert(error);
            Error::fatal("ERR the storage engine failed")
        })
    }
}

impl redis::Store for Store<'_> {
    fn time_ms(&self) -> (u64, u64) {
        (self.now_ms, self.skew.to_wall(self.now_ms))
    }

    /// A view keeps its time, because it lacks the later writes that have extended a TTL.
    fn advance_time(&mut self) {
        if self.is_writable {
            self.now_ms = self.time.now_ms().max(self.now_ms);
        }
    }

    fn wall_clock_us(&self) -> u64 {
        let now_us = self.time.now_us();
        self.skew.to_wall(now_us / 1000) * 1000 + now_us % 1000
    }

    fn is_writable(&self) -> bool {
        self.is_writable
    }

    fn is_full(&self) -> bool {
        self.state.is_full()
    }

    fn get(&mut self, key: &Bytes) -> Result<Option<Record>, Error> {
        let record = self.state.get(key);
        self.check(record)
    }

    fn is_over_limit(&self) -> bool {
        let store = &self.replica.shared.config.store;
        self.is_writable
            && store.eviction_limit().is_some()
            && is_over_limit(store, &*self.replica.view().engine)
    }

    fn idle_seconds(&self, key: &[u8], record: &Record) -> Option<u64> {
        let idle_time = self.recent_reads.idle_time(key, record.version.index)?;
        Some(idle_time.as_secs_f64().round() as u64)
    }

    fn frequency(&self, key: &[u8]) -> Option<u8> {
        self.recent_reads.frequency(key)
    }

    fn record_read(&self, key: &[u8]) {
        self.recent_reads.record(key);
    }

    fn record_update(&self, key: &[u8]) {
        self.recent_reads.record_update(key);
    }

    fn has_expired(&mut self, key: &Bytes) -> Result<bool, Error> {
        let has_expired = self.state.has_expired(key);
        self.check(has_expired)
    }

    fn list(
        &mut self,
        prefix: &Bytes,
        start: Bound<Bytes>,
        limit: usize,
    ) -> Result<(Vec<(Bytes, Record)>, bool), Error> {
        let page = self.state.list(&Range::keys(prefix.clone(), start, limit));
        self.check(page).map(|page| (page.records, page.more))
    }

    fn list_with_values(
        &mut self,
        prefix: &Bytes,
        start: Bound<Bytes>,
        limit: usize,
    ) -> Result<(Vec<(Bytes, Record)>, bool), Error> {
        let prefix = prefix.clone();
        let page = self.state.list(&Range {
            prefix,
            start,
            limit,
            max_bytes: PAGE_BYTES,
            keys_only: false,
        });
        self.check(page).map(|page| (page.records, page.more))
    }

    fn supports_elements(&self) -> bool {
        self.features.allows_elements()
    }

    fn has_own_thread(&self) -> bool {
        self.has_own_thread
    }

    fn write_budget_bytes(&self) -> usize {
        if self.is_writable { budget_bytes(&self.replica.shared.config) } else { 0 }
    }

    fn supports_spanning_writes(&self) -> bool {
        self.features.allows_parts()
    }

    fn moves_long_writes(&self) -> bool {
        true
    }

    fn position(&self) -> Option<Position> {
        Some(self.state.position())
    }

    fn require_commit(&mut self) {
        self.requires_commit = true;
    }

    fn watch(&mut self, key: &Bytes) -> Arc<AtomicU64> {
        self.state.count_puts(key)
    }

    fn is_awaited(&self, key: &Bytes) -> bool {
        self.state.is_awaited(key)
    }

    fn reserve(&mut self, bytes: usize) -> bool {
        self.charge.try_overdraw(bytes as u64)
    }
}

/// The state of a view.
pub(super) struct Published<'a> {
    pub(super) view: &'a View,
    /// Makes the reads of several keys consistent with each other.
    pub(super) snapshot: Option<Arc<dyn Snapshot>>,
    pub(super) now_ms: u64,
    /// The newest entry that a read has depended on.
    pub(super) newest: Index,
}

impl Published<'_> {
    /// Returns the record of `key`, even if it has expired.
    pub(super) fn stored_record(&mut self, key: &Bytes) -> Result<Option<Record>, EngineError> {
        let (record, written_at) = match &self.snapshot {
            Some(snapshot) => self.view.get_in(&**snapshot, key)?,
            None => self.view.get(key)?,
        };
        self.newest = self.newest.max(written_at.unwrap_or_default());
        Ok(record)
    }
}

impl State for Published<'_> {
    fn get(&mut self, key: &Bytes) -> Result<Option<Record>, EngineError> {
        Ok(self.stored_record(key)?.filter(|record| record.is_live(self.now_ms)))
    }

    fn list(&mut self, range: &Range) -> Result<Page, EngineError> {
        self.newest = self.view.visible.index;
        let (page, _) = match &self.snapshot {
            Some(snapshot) => self.view.list_in(&**snapshot, range, self.now_ms)?,
            None => self.view.list(range, self.now_ms)?,
        };
        Ok(page)
    }

    fn position(&self) -> Position {
        self.view.visible
    }

    /// Only the driver counts puts. On a view, `WATCH` compares versions.
    fn count_puts(&mut self, _: &Bytes) -> Arc<AtomicU64> {
        Arc::default()
    }

    fn is_awaited(&self, _: &Bytes) -> bool {
        false
    }

    fn append_step(&mut self, _: Effects) -> Result<bool, WriteError> {
        Err(WriteError::NoPrimary)
    }
}
