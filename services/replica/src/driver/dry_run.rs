//! Finds the misses of the waiters that a write would wake, before that write is appended.
//!
//! No write may come between a push and its waiter, so a woken waiter cannot be set aside. The push is
//! set aside in its place. A dry run doubles the cost of a waiter, so it requires a recent miss.
//!
//! **Invariant:** a dry run changes no record and no waiter.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Bound, RangeBounds as _};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use replication::Position;
use replication::command::{Change, Record};

use super::Driver;
use super::appended::Appended;
use super::shared_entry::key_of;
use crate::blocking_write::BlockingProcedure;
use crate::store::engine::EngineError;
use crate::view::{Page, Range};
use crate::write::{Effects, State, WriteError};

/// Maximum number of waiters in the dry run of one write.
const DRY_RUN_WAITERS_MAX: usize = 32;

impl Driver {
    /// Fails the current attempt if a waiter would miss after `changes`.
    pub(super) fn find_misses_of_waiters(
        &mut self,
        changes: &[Change],
        now_ms: u64,
    ) -> Result<(), EngineError> {
        if self.waiters.is_empty()
            || !self.expects_misses()
            || !changes.iter().any(|change| self.waiters.is_awaited(key_of(change)))
        {
            return Ok(());
        }
        let mut state =
            DryRun { driver: self, now_ms, changed: BTreeMap::new(), woken: VecDeque::new() };
        state.apply(changes.to_vec());
        state.run_waiters();
        if self.misses.has_missed() { Err(EngineError::NotInMemory) } else { Ok(()) }
    }
}

/// The primary's state, with changes that are not appended.
struct DryRun<'a> {
    driver: &'a mut Driver,
    now_ms: u64,
    changed: BTreeMap<Bytes, Option<Record>>,
    /// The changed keys whose waiters have not run yet.
    woken: VecDeque<Bytes>,
}

impl DryRun<'_> {
    fn apply(&mut self, changes: Vec<Change>) {
        let version = self.driver.newest_position();
        for change in changes {
            let (key, record) = match change {
                Change::Put { key, value, content_type, expires_at_ms } => {
                    (key, Some(Record { version, expires_at_ms, content_type, value }))
                }
                Change::Delete { key } => (key, None),
            };
            let is_first_change = self.changed.insert(key.clone(), record).is_none();
            if is_first_change && self.driver.waiters.is_awaited(&key) {
                self.woken.push_back(key);
            }
        }
    }

    fn run_waiters(&mut self) {
        let mut runs_left = DRY_RUN_WAITERS_MAX;
        while let Some(key) = self.woken.pop_front() {
            for queue in self.driver.waiters.oldest_of_queues(&key, runs_left) {
                for id in queue.into_iter().take(runs_left) {
                    runs_left -= 1;
                    let write = self.driver.waiters.get(id);
                    let Some(write) = write.filter(|write| !write.is_cancelled()) else { continue };
                    let procedure = Arc::clone(&write.procedure);
                    let Some(changes) = self.run_waiter(&*procedure, &key) else { break };
                    self.apply(changes);
                }
            }
        }
    }

    /// Returns `None` if the waiter takes nothing. Its real run reports any error but a miss.
    fn run_waiter(
        &mut self,
        procedure: &dyn BlockingProcedure,
        key: &Bytes,
    ) -> Option<Vec<Change>> {
        let now_ms = self.now_ms;
        if !procedure.is_ready(self, key).ok()? {
            return None;
        }
        procedure.dry_run(self, now_ms).ok().filter(|changes| !changes.is_empty())
    }
}

impl State for DryRun<'_> {
    fn get(&mut self, key: &Bytes) -> Result<Option<Record>, EngineError> {
        let record = match self.changed.get(key) {
            Some(record) => record.clone(),
            None => self.driver.try_stored_record(key)?,
        };
        Ok(record.filter(|record| record.is_live(self.now_ms)))
    }

    fn list(&mut self, range: &Range) -> Result<Page, EngineError> {
        let page = Appended::new(self.driver, self.now_ms).list(range)?;
        let page = with_changes(page, range, &self.changed);
        if page.more && page.records.is_empty() {
            // The caller has no key to continue from. This ends its run without a miss.
            return Err(EngineError::NotInMemory);
        }
        Ok(page)
    }

    fn position(&self) -> Position {
        self.driver.newest_position()
    }

    fn count_puts(&mut self, _: &Bytes) -> Arc<AtomicU64> {
        Arc::default()
    }

    fn is_awaited(&self, _: &Bytes) -> bool {
        false
    }

    fn append_step(&mut self, _: Effects) -> Result<bool, WriteError> {
        Ok(false)
    }
}

/// Applies the changes of the keys that `page` covers.
fn with_changes(page: Page, range: &Range, changed: &BTreeMap<Bytes, Option<Record>>) -> Page {
    let end = match page.records.last() {
        Some((key, _)) if page.more => Bound::Included(key.clone()),
        _ => Bound::Unbounded,
    };
    let covered: (Bound<Bytes>, Bound<Bytes>) = (range.start.clone(), end);
    let mut records: BTreeMap<Bytes, Record> = page.records.into_iter().collect();
    for (key, record) in changed {
        if key.starts_with(&range.prefix) && covered.contains(key) {
            match record {
                Some(record) => records.insert(key.clone(), record.clone()),
                None => records.remove(key),
            };
        }
    }
    let more = page.more || records.len() > range.limit;
    Page { records: records.into_iter().take(range.limit).collect(), more }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_gets_only_changes_that_it_covers() {
        let version = Position::default();
        let record =
            Record { version, expires_at_ms: None, content_type: None, value: Bytes::new() };
        let puts = ["k0", "k3", "k5", "other"].map(|key| (Bytes::from(key), Some(record.clone())));
        let mut changed = BTreeMap::from(puts);
        changed.insert("k2".into(), None);
        let range = Range::keys("k".into(), Bound::Excluded("k0".into()), 9);
        for (more, expected) in [(true, vec!["k3", "k4"]), (false, vec!["k3", "k4", "k5"])] {
            let records = ["k2", "k4"].map(|key| (Bytes::from(key), record.clone())).to_vec();
            let page = with_changes(Page { records, more }, &range, &changed);
            let keys: Vec<Bytes> = page.records.into_iter().map(|(key, _)| key).collect();
            assert_eq!(keys, expected);
        }
    }
}
