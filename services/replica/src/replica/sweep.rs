//! The background job that deletes the element records of deleted collections and discarded ranges.
//!
//! Only the primary sweeps, and it logs the deletions, so that all nodes keep the same digest. It reads
//! the engine, whose state is committed: a record that is unused there can never be used again.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chassis::jobs::Job;
use chassis::problem::chain;
use replication::command::Change;
use replication::{AckLevel, Index};
use telemetry::trace::Span;
use tokio::time::sleep;

use super::ReplicaHandle;
use super::read::ReadError;
use crate::config::Role;
use crate::store::background;
use crate::store::elements::StoredRecords;
use crate::store::engine::unused::{UnusedElements, UsedSize};
use crate::store::engine::{Engine, EngineError};
use crate::write::{Action, Effects, Procedure, State, Write, WriteError};

/// Number of deletions after which the sweep waits for the engine, if clients add no elements. A write
/// that arrives behind so few is hardly delayed.
const MIN_ROUND_RECORDS: usize = 4096;
/// Further deletions for each element that clients have put during the previous round. With more than
/// one, the sweep outruns them.
const DELETIONS_PER_PUT: usize = 2;
/// Limits of one entry: the size of its keys, and that of the records, which the engine must read.
const ENTRY_KEY_BYTES: usize = 1 << 20;
const ENTRY_RECORD_BYTES: u64 = 64 << 20;
/// Maximum number of steps with one snapshot. On a full disk, an open snapshot prevents compaction.
const SNAPSHOT_STEPS: usize = 64;
/// Delay before an entry is proposed again. It is below that of clients, which could starve the sweep.
const PROPOSAL_RETRY_DELAY: Duration = Duration::from_millis(1);
const PASS_RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
enum SweepError {
    #[error("cannot read the unused elements")]
    Read(#[from] ReadError),
    #[error("cannot find the unused elements: {0}")]
    Layout(redis::Error),
    #[error("cannot log the deletion of unused elements")]
    Write(#[from] WriteError),
    #[error("the storage engine did not apply the deletion of unused elements in time")]
    NotApplied,
    #[error("this node has stopped being the primary, or is replacing its state")]
    Interrupted,
}

/// Runs on every node, and sleeps until the driver finds work.
pub(crate) async fn run(replica: ReplicaHandle, job: Job) {
    loop {
        replica.shared.sweep_due.notified().await;
        loop {
            let engine = Arc::clone(&replica.view().engine);
            let Some(unused) = engine.unused_elements() else { break };
            let pass = Pass { replica: &replica, engine: &engine, unused, job: &job };
            if !unused.has_work() || !pass.may_continue() {
                break;
            }
            job.start();
            let result = pass.run().await;
            // The next primary does the rest, so a change of role is no failure.
            let result = if pass.may_continue() { result } else { Ok(()) };
            job.finish(&result.as_ref().map_err(|error| chain(error)));
            if let Err(error) = result {
                tracing::warn!(error = chain(&error), "sweep failed; retrying");
                drop(engine);
                wait_for_logged_entries(&replica).await;
            }
        }
    }
}

/// Without a quorum, each further pass would log the same deletions again.
async fn wait_for_logged_entries(replica: &ReplicaHandle) {
    let last = replica.view().head.index();
    loop {
        sleep(PASS_RETRY_DELAY).await;
        let view = replica.view();
        if view.role != Role::Primary || view.engine.applied().head.index() >= last {
            return;
        }
    }
}

/// The deletions of one pass so far.
#[derive(Default)]
struct Totals {
    records: u64,
    bytes: u64,
}

/// Deletes everything that was unused at its start.
struct Pass<'a> {
    replica: &'a ReplicaHandle,
    engine: &'a Arc<dyn Engine>,
    unused: &'a UnusedElements,
    job: &'a Job,
}

impl Pass<'_> {
    fn may_continue(&self) -> bool {
        let view = self.replica.view();
        view.role == Role::Primary
            && view.quarantine.is_none()
            && Arc::ptr_eq(&view.engine, self.engine)
    }

    async fn run(&self) -> Result<(), SweepError> {
        let started_at = self.replica.shared.clock.now();
        // The counts come first, so that the pass has every source that was unused at their index.
        let counts = self.engine.key_counts();
        let sweep = self.unused.start_pass().map_or_else(redis::Sweep::default, redis::Sweep::of);
        let mut totals = Totals::default();
        let result = self.delete_all(Search::new(sweep), &mut totals).await;
        if result.is_ok() {
            self.unused.finish_pass(counts.map(|(at, counts)| UsedSize {
                at,
                bytes: counts.bytes().saturating_sub(totals.bytes),
            }));
        } else {
            self.unused.abort_pass();
        }
        if totals.records > 0 {
            let mut span = Span::internal("sweep")
                .started_at(started_at)
                .attr("quartet.sweep.records", totals.records)
                .attr("quartet.sweep.bytes", totals.bytes)
                .start();
            if let Err(error) = &result {
                span.fail_with("sweep", error);
            }
        }
        result
    }

    /// Logs the deletions in rounds, after each of which the engine catches up.
    async fn delete_all(&self, mut search: Search, totals: &mut Totals) -> Result<(), SweepError> {
        while !search.has_ended() {
            let puts = self.unused.take_put_count();
            let mut allowance = MIN_ROUND_RECORDS + DELETIONS_PER_PUT * puts;
            let mut last = Index::ZERO;
            let round_start_bytes = totals.bytes;
            while allowance > 0 && !search.has_ended() {
                let entry;
                (search, entry) = self.find(search, allowance).await?;
                self.job.progress();
                let count = entry.deletions.len();
                if count == 0 {
                    continue;
                }
                last = self.log(entry.deletions).await?;
                allowance -= count;
                totals.records += count as u64;
                totals.bytes += entry.record_bytes;
                self.replica.shared.metrics.swept_records.add(count as u64);
                if puts == 0 && totals.bytes - round_start_bytes >= ENTRY_RECORD_BYTES {
                    break;
                }
            }
            if !self.replica.wait_applied(last, self.replica.deadline_or_default(None)).await {
                return Err(SweepError::NotApplied);
            }
        }
        Ok(())
    }

    /// Finds the next entry on a blocking thread. The search moves to that thread and back.
    async fn find(
        &self,
        mut search: Search,
        max_records: usize,
    ) -> Result<(Search, SweepEntry), SweepError> {
        if !self.may_continue() {
            return Err(SweepError::Interrupted);
        }
        let engine = Arc::clone(self.engine);
        let found = background::scan("find_unused_elements", move || {
            let entry = search.next_entry(&*engine, max_records);
            Ok(entry.map(|entry| (search, entry)))
        });
        let found = found.await.unwrap_or_else(|error| Err(SearchError::Engine(error)));
        found.map_err(|error| match error {
            SearchError::Engine(error) => self.replica.read_error(self.engine, error).into(),
            SearchError::Layout(error) => SweepError::Layout(error),
        })
    }

    /// Returns the index of the entry once it is committed.
    async fn log(&self, deletions: Vec<Change>) -> Result<Index, WriteError> {
        let write = Write {
            compares: Vec::new(),
            action: Action::Run(Arc::new(Deletions(deletions))),
            request: None,
            ack: AckLevel::Quorum,
            slot: None,
        };
        let deadline = self.replica.deadline_or_default(None);
        loop {
            match self.replica.write(write.clone(), deadline).await {
                Err(error)
                    if error.is_transient() && self.replica.shared.clock.now() < deadline =>
                {
                    sleep(PROPOSAL_RETRY_DELAY).await;
                }
                result => return result.map(|receipt| receipt.position.index),
            }
        }
    }
}

/// The deletions of an entry as a procedure, so that an attempt that the driver rejects copies nothing.
#[derive(Debug)]
struct Deletions(Vec<Change>);

impl Procedure for Deletions {
    fn name(&self) -> &'static str {
        "SWEEP"
    }

    fn only_deletes(&self) -> bool {
        true
    }

    /// Element records belong to no hash slot.
    fn keys(&self) -> &[Bytes] {
        &[]
    }

    fn run(&self, _: &mut dyn State, _: u64) -> Result<Effects, WriteError> {
        Ok(Effects { changes: self.0.clone(), messages: Some(Vec::new()), ..Effects::default() })
    }
}

enum SearchError {
    Engine(EngineError),
    Layout(redis::Error),
}

#[derive(Default)]
struct SweepEntry {
    deletions: Vec<Change>,
    key_bytes: usize,
    /// The stored size of the deleted records.
    record_bytes: u64,
}

/// A deletion that a step has found.
struct Deletion {
    change: Change,
    record_bytes: u64,
}

/// Regroups the steps of a [`redis::Sweep`] into entries.
struct Search {
    sweep: redis::Sweep,
    found: VecDeque<Deletion>,
    has_found_all: bool,
}

impl Search {
    const fn new(sweep: redis::Sweep) -> Self {
        Self { sweep, found: VecDeque::new(), has_found_all: false }
    }

    fn has_ended(&self) -> bool {
        self.has_found_all && self.found.is_empty()
    }

    /// Returns up to `max_records` deletions. An entry can be empty although more follow.
    fn next_entry(
        &mut self,
        engine: &dyn Engine,
        max_records: usize,
    ) -> Result<SweepEntry, SearchError> {
        let snapshot = engine.snapshot().map_err(SearchError::Engine)?;
        let mut records = StoredRecords::new(&*snapshot);
        let mut entry = SweepEntry::default();
        let mut steps = 0;
        while entry.deletions.len() < max_records
            && entry.key_bytes < ENTRY_KEY_BYTES
            && entry.record_bytes < ENTRY_RECORD_BYTES
        {
            if let Some(Deletion { change, record_bytes }) = self.found.pop_front() {
                entry.key_bytes += change.size();
                entry.record_bytes += record_bytes;
                entry.deletions.push(change);
            } else if self.has_found_all || steps == SNAPSHOT_STEPS {
                break;
            } else {
                self.step(&mut records)?;
                steps += 1;
            }
        }
        Ok(entry)
    }

    fn step(&mut self, records: &mut StoredRecords<'_>) -> Result<(), SearchError> {
        let step = self.sweep.step(records);
        records.check_engine().map_err(SearchError::Engine)?;
        let Some(changes) = step.map_err(SearchError::Layout)? else {
            self.has_found_all = true;
            return Ok(());
        };
        let listed_bytes = records.take_listed_bytes();
        for change in changes {
            let (Change::Delete { key } | Change::Put { key, .. }) = &change;
            // A source is not listed, and has little besides its key.
            let record_bytes = listed_bytes.get(key).copied().unwrap_or(key.len() as u64);
            self.found.push_back(Deletion { change, record_bytes });
        }
        Ok(())
    }
}
