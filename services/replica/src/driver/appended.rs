//! The primary's state after all appended entries, durable or not, as procedures read it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use replication::command::Record;
use replication::{Epoch, Position};

use super::Driver;
use crate::store::engine::EngineError;
use crate::view::{Page, Range, View};
use crate::write::{Effects, Placement, State, WriteError};

/// Counts the puts of the keys that clients watch. A version would miss a key that came and went.
#[derive(Default)]
pub(super) struct PutCounters {
    counters: BTreeMap<Bytes, Arc<AtomicU64>>,
    epoch: Epoch,
    /// The number of counters at which those without a client are dropped.
    limit: usize,
}

impl PutCounters {
    fn counter(&mut self, key: &Bytes) -> Arc<AtomicU64> {
        if self.counters.len() >= self.limit {
            self.counters.retain(|_, counter| Arc::strong_count(counter) > 1);
            self.limit = 2 * self.counters.len() + 64;
        }
        Arc::clone(self.counters.entry(key.clone()).or_default())
    }

    pub(super) fn count(&self, key: &Bytes) {
        if let Some(counter) = self.counters.get(key) {
            increment(counter);
        }
    }

    /// Another primary may have written any key before a new epoch.
    pub(super) fn enter(&mut self, epoch: Epoch) {
        if std::mem::replace(&mut self.epoch, epoch) != epoch {
            for counter in std::mem::take(&mut self.counters).values() {
                increment(counter);
            }
        }
    }
}

fn increment(counter: &Arc<AtomicU64>) {
    counter.fetch_add(1, Relaxed);
}

pub(super) struct Appended<'a> {
    driver: &'a mut Driver,
    now_ms: u64,
    /// The procedure has logged changes through [`State::append_step`].
    pub(super) has_steps: bool,
}

impl<'a> Appended<'a> {
    pub(super) const fn new(driver: &'a mut Driver, now_ms: u64) -> Self {
        Self { driver, now_ms, has_steps: false }
    }

    /// Returns a view for range reads of the keys with `prefix`.
    fn view(&mut self, prefix: &[u8]) -> View {
        // The tail has only sealed entries.
        if self.driver.turn.entry.has_key_with_prefix(prefix) {
            self.driver.seal_shared_entry();
        }
        self.driver.appended_view()
    }
}

impl State for Appended<'_> {
    fn get(&mut self, key: &Bytes) -> Result<Option<Record>, EngineError> {
        let live = self.driver.try_stored_record(key)?.filter(|record| record.is_live(self.now_ms));
        self.driver.read_time.record_read(live.as_ref());
        Ok(live)
    }

    fn has_expired(&mut self, key: &Bytes) -> Result<bool, EngineError> {
        Ok(self.driver.try_stored_record(key)?.is_some_and(|record| !record.is_live(self.now_ms)))
    }

    fn list(&mut self, range: &Range) -> Result<Page, EngineError> {
        let view = self.view(&range.prefix);
        self.driver.try_list(&view, range, self.now_ms)
    }

    fn position(&self) -> Position {
        self.driver.newest_position()
    }

    fn count_puts(&mut self, key: &Bytes) -> Arc<AtomicU64> {
        // A discarded attempt must abort no transaction. It starts no watch either, because its reads fail.
        if self.driver.misses.has_missed() {
            return Arc::default();
        }
        let counter = self.driver.put_counters.counter(key);
        // A client watches the key. A retry of its transaction would see the increment of this attempt.
        if Arc::strong_count(&counter) > 2 {
            self.driver.misses.forbid_retry();
        }
        counter
    }

    fn is_awaited(&self, key: &Bytes) -> bool {
        self.driver.waiters.is_awaited(key)
    }

    fn append_step(&mut self, effects: Effects) -> Result<bool, WriteError> {
        self.driver.find_misses_of_waiters(&effects.changes, self.now_ms)?;
        let was_collecting = self.driver.misses.is_collecting();
        self.driver.misses.forbid_retry();
        let has_changes = !effects.changes.is_empty();
        self.driver.append_effects(effects, Placement::SharedEntry)?;
        self.has_steps |= has_changes;
        let may_continue = self.driver.serve_waiters_between_steps(self.now_ms);
        if was_collecting && self.has_steps {
            // A step that misses ends the procedure, and its connection submits the rest again.
            self.driver.misses.start_collecting();
        }
        Ok(may_continue)
    }

    fn is_full(&self) -> bool {
        self.driver.disk.is_low()
    }
}

impl Driver {
    /// Returns the records after all sealed entries.
    pub(super) fn appended_view(&self) -> View {
        let unapplied = self.tail.unapplied();
        let visible = self.core.head().position;
        View { unapplied, visible, ..View::empty(Arc::clone(&self.engine)) }
    }

    /// Returns the live record of `key`.
    pub(super) fn current(
        &mut self,
        key: &[u8],
        now_ms: u64,
    ) -> Result<Option<Record>, EngineError> {
        Ok(self.newest_record(key, true)?.filter(|record| record.is_live(now_ms)))
    }

    /// Returns the record of `key`, even if it has expired. A miss fails unless `may_wait` is set.
    pub(super) fn newest_record(
        &self,
        key: &[u8],
        may_wait: bool,
    ) -> Result<Option<Record>, EngineError> {
        Ok(if let Some(record) = self.turn.entry.get(key, self.newest_position()) {
            record
        } else if let Some((_, record)) = self.tail.newest(key) {
            record.cloned()
        } else if may_wait {
            self.engine.get(key)?
        } else {
            self.engine.get_in_memory(key)?
        })
    }
}
