//! Sets aside a write that would wait for the disk, so that it delays no other.
//!
//! A blocking thread reads the missing records, and then proposes the write again. A connection keeps its
//! order, because it submits one write at a time.
//!
//! **Invariant:** a write that is set aside has appended nothing.
//! **Invariant:** retries end. The last attempt waits for the disk in the driver.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use redis::elements::is_page_key;
use replication::Index;
use replication::command::{Change, Record};
use tokio::sync::{Semaphore, mpsc};

use super::input::Retries;
use super::shared_entry::key_of;
use super::{Driver, INBOX_MAX, Proposal, Result};
use crate::store::engine::EngineError;
use crate::view::{Page, Range, View};
use crate::write::{Action, Write, WriteResponder};

/// An attempt finds at most one miss per command, so a script can need many.
pub(super) const RETRIES_MAX: u32 = 128;
/// Maximum number of threads that load records.
const LOADERS_MAX: usize = 32;
/// Maximum number of pages that are remembered between their miss and their next change.
const COLD_PAGES_MAX: usize = 4096;
/// The time after a miss during which the driver expects further ones.
const MISSES_EXPECTED_FOR: Duration = Duration::from_secs(600);

/// A read that has missed.
pub(super) enum Miss {
    Key(Bytes),
    Range(Range),
}

pub(super) struct Misses {
    /// The misses of the current attempt. `None` while reads wait for the disk.
    found: Option<Vec<Miss>>,
    last_miss_at: Option<Instant>,
    /// The tree pages that have missed, with the end of the log at that time.
    cold_pages: BTreeMap<Bytes, Index>,
    /// Each write that is set aside holds a reference.
    loaders: Arc<Semaphore>,
    proposals: mpsc::WeakSender<Proposal>,
}

impl Misses {
    pub(super) fn new(proposals: &mpsc::Sender<Proposal>) -> Self {
        let loaders = Arc::new(Semaphore::new(LOADERS_MAX));
        Self {
            found: None,
            last_miss_at: None,
            cold_pages: BTreeMap::new(),
            loaders,
            proposals: proposals.downgrade(),
        }
    }

    pub(super) const fn is_collecting(&self) -> bool {
        self.found.is_some()
    }

    pub(super) fn start_collecting(&mut self) {
        self.found = Some(Vec::new());
    }

    pub(super) fn has_missed(&self) -> bool {
        self.found.as_ref().is_some_and(|found| !found.is_empty())
    }

    /// Makes further reads wait, because the attempt has an effect that must not be repeated.
    pub(super) fn forbid_retry(&mut self) {
        if !self.has_missed() {
            self.found = None;
        }
    }

    /// Ends an attempt, and returns its misses if it has any.
    pub(super) fn finish(&mut self) -> Option<Vec<Miss>> {
        self.found.take().filter(|found| !found.is_empty())
    }

    /// Returns whether this version of a page has come from the disk.
    pub(super) fn is_cold_page(&self, key: &[u8], record: &Record) -> bool {
        self.cold_pages.get(key).is_some_and(|missed_at| record.version.index <= *missed_at)
    }

    fn record_cold_page(&mut self, key: &[u8], missed_at: Index) {
        if self.cold_pages.len() >= COLD_PAGES_MAX {
            self.cold_pages.clear();
        }
        self.cold_pages.insert(Bytes::copy_from_slice(key), missed_at);
    }
}

impl Driver {
    /// Starts to collect misses, if the write may be set aside once more.
    pub(super) fn start_attempt(&mut self, retries: Retries) {
        self.read_time.start_write();
        let may_retry = retries.count < RETRIES_MAX
            && retries.deadline.is_none_or(|deadline| self.clock.now() < deadline)
            && Arc::strong_count(&self.misses.loaders) <= INBOX_MAX
            // The write that ends a pause must be the next one.
            && !self.turn.may_span_entries;
        self.misses.found = may_retry.then(Vec::new);
    }

    /// Like [`Self::stored_record`], but records a miss during an attempt.
    pub(super) fn try_stored_record(&mut self, key: &Bytes) -> Result<Option<Record>, EngineError> {
        self.try_read(
            |driver, may_wait| driver.newest_record(key, may_wait),
            || Miss::Key(key.clone()),
        )
    }

    /// Lists a range of `view`, and records a miss during an attempt.
    pub(super) fn try_list(
        &mut self,
        view: &View,
        range: &Range,
        now_ms: u64,
    ) -> Result<Page, EngineError> {
        let engine = &view.engine;
        let list = |_: &Self, may_wait: bool| -> Result<Page, EngineError> {
            let snapshot =
                if may_wait { engine.snapshot()? } else { engine.snapshot_in_memory()? };
            view.list_in(&*snapshot, range, now_ms).map(|(page, _)| page)
        };
        self.try_read(list, || Miss::Range(range.clone()))
    }

    /// After a miss, all later reads of the attempt fail too, but their misses are loaded with it.
    /// Outside an attempt, `read` runs again and may wait.
    fn try_read<T>(
        &mut self,
        read: impl Fn(&Self, bool) -> Result<T, EngineError>,
        miss: impl FnOnce() -> Miss,
    ) -> Result<T, EngineError> {
        let result = read(self, false);
        if matches!(result, Err(EngineError::NotInMemory)) {
            self.misses.last_miss_at = Some(self.clock.now());
            let miss = miss();
            if let Miss::Key(key) = &miss
                && is_page_key(key)
            {
                self.misses.record_cold_page(key, self.core.head().index());
            }
            let Some(found) = &mut self.misses.found else { return read(self, true) };
            found.push(miss);
        }
        if self.misses.has_missed() { Err(EngineError::NotInMemory) } else { result }
    }

    /// Returns whether the current write can be set aside, and a read has missed recently.
    pub(super) fn expects_misses(&self) -> bool {
        let is_recent = |at: Instant| self.clock.now() < at + MISSES_EXPECTED_FOR;
        self.misses.is_collecting() && self.misses.last_miss_at.is_some_and(is_recent)
    }

    /// Evaluates a write and registers it for its ack level, or sets it aside.
    pub(super) fn propose_write(
        &mut self,
        write: Write,
        responder: WriteResponder,
        retries: Retries,
        now_ms: u64,
    ) -> Result<()> {
        self.start_attempt(retries);
        self.find_declared_misses(&write);
        if let Some(misses) = self.misses.found.take_if(|found| !found.is_empty()) {
            self.set_aside(Proposal::Write(write, responder), misses, retries);
            return Ok(());
        }
        let level = write.ack;
        let repeatable = matches!(write.action, Action::Run(_)).then(|| write.clone());
        let result = self.write(write, now_ms);
        match (result, self.misses.finish().zip(repeatable)) {
            (Ok(accepted), _) => self.respond(Ok(accepted), level, responder),
            (Err(_), Some((misses, write))) => {
                self.set_aside(Proposal::Write(write, responder), misses, retries);
            }
            (Err(error), None) => {
                let error = self.handle_corruption(error)?;
                self.respond(Err(error), level, responder);
            }
        }
        Ok(())
    }

    /// Tries the keys that the driver itself reads for `write`. The evaluation reports other errors.
    fn find_declared_misses(&mut self, write: &Write) {
        let compared = write.compares.iter().map(|(key, _)| key);
        for key in compared.chain(write.request.as_ref().map(|request| &request.key)) {
            let _ = self.try_stored_record(key);
        }
        let (Action::Apply(changes) | Action::Delete(changes, _)) = &write.action else { return };
        let notifies = self.bus.local.event_flags().is_enabled();
        let may_drop_collection =
            matches!(write.action, Action::Apply(_)) && self.element_marker.is_set();
        for change in changes {
            if notifies || (may_drop_collection && matches!(change, Change::Delete { .. })) {
                let _ = self.try_stored_record(key_of(change));
            }
        }
    }

    /// Leaves most of a write's time for its last attempt and its acknowledgements.
    fn retry_deadline(&self) -> Instant {
        self.clock.now() + self.config.replication.wait_timeout() / 4
    }

    pub(super) fn set_aside(&self, proposal: Proposal, misses: Vec<Miss>, retries: Retries) {
        let Some(proposals) = self.misses.proposals.upgrade() else { return };
        let deadline = Some(retries.deadline.unwrap_or_else(|| self.retry_deadline()));
        let loaders = Arc::clone(&self.misses.loaders);
        // A scan must skip the same deleted and expired records as in the driver.
        let view = self.appended_view();
        let now_ms = self.time.now_ms();
        drop(runtime::spawn("retry_write", async move {
            let permit = loaders.acquire().await;
            if proposals.is_closed() {
                return;
            }
            let loaded =
                crate::blocking::run("load_records", move || load(&view, &misses, now_ms)).await;
            drop(permit);
            // The driver handles a failure when it repeats the read.
            let count = if loaded.is_ok() { retries.count + 1 } else { RETRIES_MAX };
            let retry = Proposal::Retry(Box::new(proposal), Retries { count, deadline });
            let _ = proposals.send(retry).await;
        }));
    }
}

fn load(view: &View, misses: &[Miss], now_ms: u64) -> Result<(), EngineError> {
    for miss in misses {
        match miss {
            Miss::Key(key) => drop(view.engine.get(key)?),
            Miss::Range(range) => drop(view.list(range, now_ms)?),
        }
    }
    Ok(())
}
