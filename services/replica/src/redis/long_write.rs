//! Runs a write that is too long for the driver on a blocking thread, while the driver
//! [pauses](crate::driver::PausedWrites) all other writes. Reads go on meanwhile.
//!
//! A miss ends the pause. A dry run then loads the write's records, and the write starts again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use chassis::budget::Charge;
use mutex::Mutex;
use redis::{Batch, Error, Output, Reply};
use replication::command::{Change, Record};
use replication::{Index, Position};
use tokio::time::sleep;

use super::Server;
use super::execute::{ChargedOutput, RETRY_DELAY, write_error};
use super::store::Published;
use crate::driver::{PausedWrites, Proposal};
use crate::log::parts::SPLIT_ABOVE_BYTES;
use crate::store::engine::EngineError;
use crate::view::{Page, Range, View};
use crate::write::{
    Action, Effects, PendingWrite, Placement, Procedure, State, Write, WriteError, WriteResponder,
};

/// The replication rate that the wait for a write's ack level allows for.
const MIN_BYTES_PER_SECOND: usize = 1 << 20;

/// The reaction of an attempt to a read that needs the disk.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnMiss {
    Fail,
    Wait,
}

/// A write that has been passed to the driver.
struct Submitted {
    charged: ChargedOutput,
    pending: PendingWrite,
    /// The size of its changes.
    bytes: usize,
    /// Counts the changes against the memory budget until they are acknowledged.
    changes_charge: Charge,
}

impl Server {
    /// Runs the command at the index `from`. It retries while the node rejects writes for a reason that
    /// passes soon.
    pub(super) async fn run_long_write(
        self: &Arc<Self>,
        batch: &Arc<Batch>,
        from: usize,
    ) -> Result<Output, Error> {
        let replica = &self.replica;
        // It starts with the first failure, because an attempt can take much longer.
        let mut retry_deadline = None;
        let mut on_miss = OnMiss::Fail;
        loop {
            let error = match self.attempt_long_write(batch, from, on_miss).await {
                Err(WriteError::Engine(EngineError::NotInMemory)) if on_miss == OnMiss::Fail => {
                    if let Some(interrupted) = self.load_records(batch, from).await {
                        return Ok(interrupted);
                    }
                    on_miss = OnMiss::Wait;
                    continue;
                }
                Err(error) if error.is_transient() => error,
                result => return result.map_err(write_error),
            };
            let deadline = *retry_deadline.get_or_insert_with(|| replica.deadline_or_default(None));
            if replica.shared.clock.now() >= deadline && !replica.are_writes_held() {
                return Err(write_error(error));
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Runs the command without a pause and without an effect. Returns its output only if it was killed
    /// or has timed out. The next attempt reports any other error.
    async fn load_records(self: &Arc<Self>, batch: &Arc<Batch>, from: usize) -> Option<Output> {
        let server = Arc::clone(self);
        let batch = Arc::clone(batch);
        let dry_run = move || -> Option<Output> {
            let view = server.replica.view();
            let now_ms = view.read_time_ms(server.replica.now_ms());
            let mut state = server.paused_state(&view, now_ms, OnMiss::Wait).ok()?;
            let (charged, _) = server.run_commands(&batch, from, &mut state, now_ms).ok()?;
            Some(charged.output).filter(Output::is_aborted)
        };
        self.replica.shared.read_limits.dry_run(dry_run).await
    }

    fn paused_state<'a>(
        &self,
        view: &'a View,
        now_ms: u64,
        on_miss: OnMiss,
    ) -> Result<PausedState<'a>, EngineError> {
        let snapshot = match on_miss {
            OnMiss::Fail => view.engine.snapshot_in_memory()?,
            OnMiss::Wait => view.engine.snapshot()?,
        };
        Ok(PausedState {
            records: Published { view, snapshot: Some(snapshot), now_ms, newest: Index::ZERO },
            is_full: self.replica.shared.disk.is_low(),
            touched_keys: BTreeSet::new(),
        })
    }

    async fn attempt_long_write(
        self: &Arc<Self>,
        batch: &Arc<Batch>,
        from: usize,
        on_miss: OnMiss,
    ) -> Result<Output, WriteError> {
        let paused = self.replica.pause_writes().await?;
        let server = Arc::clone(self);
        let batch = Arc::clone(batch);
        let evaluated = crate::blocking::run("evaluate_long_write", move || {
            server.evaluate(paused, &batch, from, on_miss)
        });
        let Submitted { charged, pending, bytes, changes_charge } = evaluated.await?;
        let transfer_time = Duration::from_secs((bytes / MIN_BYTES_PER_SECOND) as u64);
        let deadline = self.replica.deadline_or_default(None) + transfer_time;
        self.replica.acknowledged(pending, self.ack(), deadline).await?;
        drop(changes_charge);
        Ok(charged.output)
    }

    /// Runs the command against the paused state, and passes its effects to the driver.
    fn evaluate(
        &self,
        paused: PausedWrites,
        batch: &Batch,
        from: usize,
        on_miss: OnMiss,
    ) -> Result<Submitted, WriteError> {
        let PausedWrites { view, now_ms, resume } = paused;
        let mut state = self.paused_state(&view, now_ms, on_miss)?;
        let (mut output, mut effects) = match self.run_commands(batch, from, &mut state, now_ms) {
            Err(WriteError::Engine(error)) if error.is_corruption() => {
                self.replica.read_error(&view.engine, error);
                return Err(WriteError::Quarantined);
            }
            result => result?,
        };
        let mut bytes: usize = effects.changes.iter().map(Change::size).sum();
        let mut changes_charge = self.budget.charge();
        // The connection has charged the request, whose values the changes share.
        if bytes > SPLIT_ABOVE_BYTES
            && !changes_charge.try_overdraw(bytes.saturating_sub(batch.request_bytes(from)) as u64)
        {
            output.output = batch.answer(from, &Reply::Error(Error::out_of_memory()));
            effects = Effects::default();
            state.touched_keys.clear();
            bytes = 0;
        }
        let evaluated =
            Evaluated { effects: Mutex::new(effects), touched_keys: state.touched_keys };
        let write = Write {
            compares: Vec::new(),
            action: Action::Run(Arc::new(evaluated)),
            request: None,
            ack: self.ack(),
            slot: None,
        };
        let (responder, pending) = WriteResponder::new();
        resume.send(Proposal::Write(write, responder)).map_err(|_| WriteError::Overloaded)?;
        Ok(Submitted { charged: output, pending, bytes, changes_charge })
    }
}

/// The primary's state during a pause.
struct PausedState<'a> {
    records: Published<'a>,
    is_full: bool,
    /// The keys whose watchers must fail, although the keys may have no net change.
    touched_keys: BTreeSet<Bytes>,
}

impl State for PausedState<'_> {
    fn get(&mut self, key: &Bytes) -> Result<Option<Record>, EngineError> {
        self.records.get(key)
    }

    fn has_expired(&mut self, key: &Bytes) -> Result<bool, EngineError> {
        let record = self.records.stored_record(key)?;
        Ok(record.is_some_and(|record| !record.is_live(self.records.now_ms)))
    }

    fn list(&mut self, range: &Range) -> Result<Page, EngineError> {
        self.records.list(range)
    }

    fn position(&self) -> Position {
        self.records.position()
    }

    /// `WATCH` never runs here, so the caller wants to increment the counter.
    fn count_puts(&mut self, key: &Bytes) -> Arc<AtomicU64> {
        self.touched_keys.insert(key.clone());
        Arc::default()
    }

    /// The run has one command, after which the driver serves the waiters anyway.
    fn is_awaited(&self, _: &Bytes) -> bool {
        false
    }

    fn append_step(&mut self, effects: Effects) -> Result<bool, WriteError> {
        self.records.append_step(effects)
    }

    fn is_full(&self) -> bool {
        self.is_full
    }

    fn has_own_thread(&self) -> bool {
        true
    }
}

/// A procedure whose effects are already known.
struct Evaluated {
    effects: Mutex<Effects>,
    touched_keys: BTreeSet<Bytes>,
}

impl std::fmt::Debug for Evaluated {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Evaluated").finish_non_exhaustive()
    }
}

impl Procedure for Evaluated {
    fn name(&self) -> &'static str {
        "REDIS"
    }

    fn keys(&self) -> &[Bytes] {
        &[]
    }

    fn placement(&self) -> Placement {
        Placement::SharedEntry
    }

    fn run(&self, state: &mut dyn State, _: u64) -> Result<Effects, WriteError> {
        for key in &self.touched_keys {
            state.count_puts(key).fetch_add(1, Relaxed);
        }
        Ok(std::mem::take(&mut *self.effects.lock()))
    }
}
