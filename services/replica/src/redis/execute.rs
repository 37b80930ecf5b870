//! Runs a batch of commands, and waits until its replies may be sent.
//!
//! **Invariant:** clients retry after `READONLY`, `TRYAGAIN` and `MASTERDOWN`, so those errors are
//! only for commands that changed nothing. An unknown outcome is `INDETERMINATE`.
//! **Invariant:** the connection's [`ReadPromise`] selects the level of a read. The node's current
//! role only decides whether the read succeeds.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chassis::budget::Charge;
use mutex::Mutex;
use redis::{Batch, Error, Flush, Kind, Output, Reply};
use replication::command::Change;
use replication::{AckLevel, Index};

use super::Server;
use super::read_promise::{ReadLevel, ReadPromise};
use super::store::{Published, Store};
use super::trace::{self, Tracer};
use crate::config::Role;
use crate::encoding::level;
use crate::log::annotation::Deletion;
use crate::replica::read::{Freshness, ReadError};
use crate::replica::write_deadline::WriteDeadline;
use crate::store::engine::EngineError;
use crate::view::View;
use crate::write::{Action, DeletionStep, Effects, Placement, Procedure, State, Write, WriteError};

pub(super) const RETRY_DELAY: Duration = Duration::from_millis(5);

/// The error of a read that needs the primary, on a node that has lost that role. Sentinel clients
/// look for the new primary after `READONLY`, whereas redis-py passes `MASTERDOWN` to the application.
fn demoted() -> Error {
    Error::new("READONLY this node is no longer the primary; connect to the current primary")
}

pub(super) fn unconfirmed() -> Error {
    Error::new("MASTERDOWN a quorum did not confirm the latest state in time")
}

fn read_error(error: ReadError) -> Error {
    match error {
        ReadError::NoPrimary => demoted(),
        ReadError::Fenced { .. } => Error::new(format_args!("READONLY {error}")),
        ReadError::Unconfirmed { .. } => unconfirmed(),
        ReadError::Quarantined(_) => Error::new(format_args!("TRYAGAIN {error}")),
        _ => Error::new(format_args!("ERR {error}")),
    }
}

fn indeterminate(what: &str) -> Error {
    Error::new(format_args!("INDETERMINATE {what}"))
}

pub(super) fn write_error(error: WriteError) -> Error {
    use WriteError as E;
    match error {
        E::Indeterminate { .. } => indeterminate(
            "the outcome is unknown: the command was not confirmed in time and may still take effect",
        ),
        E::NoPrimary | E::Fenced { .. } | E::SwitchingOver | E::Stopped => Error::read_only(),
        E::NotOpen | E::Quarantined | E::Overloaded | E::TailFull { .. } => {
            Error::new(format_args!("TRYAGAIN {error}"))
        }
        E::DiskFull | E::Reclaiming => Error::new(format_args!("OOM {error}")),
        _ => Error::new(format_args!("ERR {error}")),
    }
}

/// The result of one step of a flush.
struct FlushStep {
    remaining: Flush,
    has_deleted_keys: bool,
}

/// The deletions of one step of a flush. As in Redis, they have no keyspace notifications.
#[derive(Debug)]
struct FlushedPage {
    deletions: Vec<Change>,
    step: DeletionStep,
}

impl Procedure for FlushedPage {
    fn name(&self) -> &'static str {
        "REDIS"
    }

    fn keys(&self) -> &[Bytes] {
        &[]
    }

    fn only_deletes(&self) -> bool {
        true
    }

    fn run(&self, _: &mut dyn State, _: u64) -> Result<Effects, WriteError> {
        let changes = self.deletions.clone();
        let deletion_step = Some(self.step.clone());
        Ok(Effects { changes, reply: Bytes::new(), messages: Some(Vec::new()), deletion_step })
    }
}

/// The consistency that a read needs among the keys that it reads.
#[derive(Clone, Copy)]
enum Isolation {
    /// All keys come from one snapshot of the engine.
    Snapshot,
    /// Each key or page is read by itself, which saves the snapshot.
    PerRead,
}

/// The result of a read from a view.
struct ViewRead<T> {
    result: T,
    /// The newest entry that the result depends on.
    newest: Index,
    /// See [`redis::Store::require_commit`].
    requires_commit: bool,
}

/// The replies of one run of a batch.
pub(super) struct ChargedOutput {
    pub(super) output: Output,
    /// Keeps their memory counted until the connection has them.
    charge: Charge,
}

/// The commands of a batch from one index on, as a procedure of the driver.
struct Commands {
    server: Arc<Server>,
    batch: Arc<Batch>,
    from: usize,
    /// The result of the latest run.
    output: Mutex<Option<ChargedOutput>>,
}

impl std::fmt::Debug for Commands {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.batch.names().skip(self.from)).finish()
    }
}

impl Procedure for Commands {
    fn name(&self) -> &'static str {
        "REDIS"
    }

    /// The listener does not serve a sharded store.
    fn keys(&self) -> &[Bytes] {
        &[]
    }

    fn placement(&self) -> Placement {
        Placement::SharedEntry
    }

    fn run(&self, state: &mut dyn State, now_ms: u64) -> Result<Effects, WriteError> {
        let (mut output, mut effects) =
            self.server.run_commands(&self.batch, self.from, state, now_ms)?;
        if output.output.has_long_write && output.output.count == 0 {
            // The run has no reply that a quorum would have to confirm.
            return Err(WriteError::TooLongForDriver);
        }
        if self.is_interrupted(&output.output) && state.append_step(std::mem::take(&mut effects))? {
            self.run_further_steps(&mut output, state);
        }
        *self.output.lock() = Some(output);
        Ok(effects)
    }
}

impl Commands {
    /// Returns whether the batch has stopped only to let the waiters of a key run.
    fn is_interrupted(&self, output: &Output) -> bool {
        output.wakes_waiters
            && !output.is_full()
            && self.from + output.count < self.batch.names().len()
    }

    /// Continues the batch after the waiters have run, so that a pipeline of pushes still shares one
    /// fsync. A step that fails has changed nothing, and the connection submits it again.
    fn run_further_steps(&self, charged: &mut ChargedOutput, state: &mut dyn State) {
        let output = &mut charged.output;
        loop {
            let from = self.from + output.count;
            let now_ms = self.server.replica.now_ms();
            let Ok((step, effects)) = self.server.run_commands(&self.batch, from, state, now_ms)
            else {
                break;
            };
            let Ok(may_continue) = state.append_step(effects) else { break };
            output.extend(step.output);
            if !may_continue || !self.is_interrupted(output) {
                break;
            }
        }
        charged.charge.try_overdraw(output.replies.len() as u64);
    }
}

impl Server {
    /// Runs commands against the driver's state, starting with that at the index `from`.
    pub(super) fn run_commands(
        &self,
        batch: &Batch,
        from: usize,
        state: &mut dyn State,
        now_ms: u64,
    ) -> Result<(ChargedOutput, Effects), WriteError> {
        let has_own_thread = state.has_own_thread();
        let mut store = Store { is_writable: true, has_own_thread, ..self.store(state, now_ms) };
        let mut output = batch.run(from, &mut store, &self.shared);
        if let Some(failure) = store.failure {
            return Err(failure.into());
        }
        let effects = Effects {
            changes: std::mem::take(&mut output.changes),
            reply: Bytes::new(),
            messages: Some(std::mem::take(&mut output.messages)),
            deletion_step: None,
        };
        Ok((ChargedOutput { output, charge: store.charge }, effects))
    }

    /// Returns whether this node accepts writes, and records its role in the connection's promise.
    pub(super) fn observe_role(&self, promise: &ReadPromise) -> bool {
        let view = self.replica.shared.view.borrow();
        // The clients of a static primary take it for the primary before it has started its epoch.
        let may_follow = self.replica.shared.config.replication.may_follow();
        promise.observe(if may_follow { view.role } else { Role::Primary });
        self.is_primary(&view)
    }

    /// Runs at least one command of `batch`, starting with that at the index `from`. Also returns the
    /// time since `started`.
    pub(super) async fn execute(
        self: &Arc<Self>,
        batch: &Arc<Batch>,
        from: usize,
        promise: &ReadPromise,
        tracer: &Tracer,
        started: Instant,
    ) -> (Output, Duration) {
        let clock = &self.replica.shared.clock;
        if batch.kind() == Kind::Local && !batch.uses_channels() {
            let output = batch.answer(from, &Reply::Null);
            tracer.local_batch(batch, from, &output);
            return (output, clock.now() - started);
        }
        let span = tracer.start(batch, from);
        let deadline = started + self.replica.shared.config.replication.wait_timeout();
        // The span borrows the future, which is too large to be copied for each command.
        let result = span.instrument(pin!(self.run(batch, from, promise, deadline))).await;
        let duration = clock.now() - started;
        self.metrics.observe(batch.kind(), duration);
        trace::finish(span, &result);
        (result.unwrap_or_else(|error| batch.answer(from, &Reply::Error(error))), duration)
    }

    pub(super) async fn run(
        self: &Arc<Self>,
        batch: &Arc<Batch>,
        from: usize,
        promise: &ReadPromise,
        mut deadline: Instant,
    ) -> Result<Output, Error> {
        if batch.kind() == Kind::Local {
            return self.publish(batch.run_without_store(from, &self.shared), deadline).await;
        }
        let is_primary = self.observe_role(promise);
        let level = promise.level(self.ack());
        let is_script_on_view = match level {
            ReadLevel::Replica => batch.has_script_at(from),
            _ => batch.has_read_only_script_at(from, &self.shared),
        };
        let mut output = match batch.kind() {
            _ if is_script_on_view => {
                let output = Box::pin(self.run_on_own_thread(batch, from, level)).await;
                deadline = self.replica.deadline_or_default(None);
                output
            }
            Kind::Write if is_primary => self.run_in_driver(batch, from, deadline).await,
            Kind::Flush if is_primary => Box::pin(self.flush(batch, level)).await,
            Kind::Write | Kind::Flush | Kind::Blocking if level != ReadLevel::Replica => {
                Err(Error::read_only())
            }
            Kind::Scan => {
                let batch = Arc::clone(batch);
                Box::pin(self.scan(level, move |store, shared| batch.run(from, store, shared)))
                    .await
            }
            // On a replica, the batch itself rejects each command that writes.
            _ => {
                let view = self.fresh_view(level, deadline).await?;
                let isolation =
                    if batch.reads_one_key() { Isolation::PerRead } else { Isolation::Snapshot };
                let read =
                    self.read(&view, isolation, |store, shared| batch.run(from, store, shared));
                self.confirm(level, &view, read, deadline).await
            }
        }?;
        if output.needs_own_thread && output.count == 0 {
            output = Box::pin(self.run_on_own_thread(batch, from, level)).await?;
            // The run may have outlasted `deadline`.
            deadline = self.replica.deadline_or_default(None);
        }
        self.publish(output, deadline).await
    }

    /// Runs commands that may write. If they change nothing, the write confirms the leadership.
    async fn run_in_driver(
        self: &Arc<Self>,
        batch: &Arc<Batch>,
        from: usize,
        deadline: Instant,
    ) -> Result<Output, Error> {
        let commands = Arc::new(Commands {
            server: Arc::clone(self),
            batch: Arc::clone(batch),
            from,
            output: Mutex::default(),
        });
        let result = self.write(Action::Run(Arc::clone(&commands) as _), deadline).await;
        if matches!(result, Err(WriteError::TooLongForDriver)) {
            return Box::pin(self.run_long_write(batch, from)).await;
        }
        result.map_err(write_error)?;
        let output = commands.output.lock().take();
        Ok(output.expect("an acknowledged procedure has run").output)
    }

    fn store<'a>(&'a self, state: &'a mut dyn State, now_ms: u64) -> Store<'a> {
        let time = &self.replica.shared.time;
        Store {
            state,
            is_writable: false,
            has_own_thread: false,
            features: &self.replica.shared.features,
            recent_reads: &self.replica.shared.recent_reads,
            time,
            now_ms,
            skew: time.skew(),
            charge: self.budget.charge(),
            replica: &self.replica,
            failure: None,
            requires_commit: false,
        }
    }

    pub(super) fn ack(&self) -> AckLevel {
        level(self.replica.shared.config.redis.ack)
    }

    /// Logs `action`. It retries while the node rejects writes for a reason that passes soon.
    async fn write(&self, action: Action, mut deadline: Instant) -> Result<(), WriteError> {
        let write =
            Write { compares: Vec::new(), action, request: None, ack: self.ack(), slot: None };
        let shared = &self.replica.shared;
        loop {
            let extensible = WriteDeadline { at: deadline, is_extensible: true };
            let result = self.replica.write(write.clone(), extensible).await;
            // The driver's queue can fill up behind a long write.
            if matches!(result, Err(WriteError::Overloaded))
                && let Some(later) = self.replica.deadline_after_pause()
            {
                deadline = deadline.max(later);
            }
            match result {
                Err(error)
                    if error.is_transient() && shared.clock.now() + 2 * RETRY_DELAY < deadline =>
                {
                    Box::pin(tokio::time::sleep(RETRY_DELAY)).await;
                }
                result => return result.map(drop),
            }
        }
    }

    /// Returns a view from which a read at `level` may be served.
    async fn fresh_view(&self, level: ReadLevel, deadline: Instant) -> Result<Arc<View>, Error> {
        let freshness = match level {
            ReadLevel::Linearizable => Freshness::Strong { session: None },
            ReadLevel::Primary | ReadLevel::Replica => Freshness::Eventual,
        };
        if level == ReadLevel::Replica
            && let Some(stall) = self.replica.shared.progress.stall()
        {
            return Err(Error::new(format_args!("MASTERDOWN {}", stall.reason)));
        }
        match self.replica.wait_for_freshness(freshness, deadline).await {
            Ok(view) if level == ReadLevel::Primary && view.role != Role::Primary => Err(demoted()),
            result => result.map_err(read_error),
        }
    }

    /// Runs `work` against `view`.
    fn read<T>(
        &self,
        view: &View,
        isolation: Isolation,
        work: impl FnOnce(&mut Store<'_>, &redis::Shared) -> T,
    ) -> Result<ViewRead<T>, EngineError> {
        let snapshot = match isolation {
            Isolation::Snapshot => Some(view.engine.snapshot()?),
            Isolation::PerRead => None,
        };
        let now_ms = view.read_time_ms(self.replica.now_ms());
        let mut state = Published { view, snapshot, now_ms, newest: Index::ZERO };
        let mut store = self.store(&mut state, now_ms);
        let result = work(&mut store, &self.shared);
        if let Some(failure) = store.failure {
            return Err(failure);
        }
        let requires_commit = store.requires_commit;
        Ok(ViewRead { result, newest: state.newest, requires_commit })
    }

    /// Waits until a failover can no longer undo what was read.
    async fn confirm<T>(
        &self,
        level: ReadLevel,
        view: &View,
        read: Result<ViewRead<T>, EngineError>,
        deadline: Instant,
    ) -> Result<T, Error> {
        let ViewRead { result, newest, requires_commit } =
            read.map_err(|error| read_error(self.replica.read_error(&view.engine, error)))?;
        // The ack levels `async` and `semi` work without a quorum, and so without commits.
        let is_committed_read = requires_commit && self.ack() >= AckLevel::Quorum;
        if newest > view.commit && (level == ReadLevel::Linearizable || is_committed_read) {
            Box::pin(self.replica.committed(view, newest, deadline)).await.map_err(read_error)?;
        }
        Ok(result)
    }

    /// Runs long reads, or scripts that cannot write, against one snapshot and on a blocking thread.
    async fn run_on_own_thread(
        self: &Arc<Self>,
        batch: &Arc<Batch>,
        from: usize,
        level: ReadLevel,
    ) -> Result<Output, Error> {
        // The permit comes first, because keys could seem to have expired in a view that has waited.
        let permit = if batch.has_script_at(from) {
            self.replica.shared.read_limits.script().await
        } else {
            self.replica.shared.read_limits.long_read().await
        };
        let view = self.fresh_view(level, self.replica.deadline_or_default(None)).await?;
        let server = Arc::clone(self);
        let batch = Arc::clone(batch);
        let pinned = Arc::clone(&view);
        let read = crate::blocking::run("redis_read", move || {
            let _permit = permit;
            server.read(&pinned, Isolation::Snapshot, |store, shared| {
                store.has_own_thread = true;
                batch.run(from, store, shared)
            })
        });
        self.confirm(level, &view, read.await, self.replica.deadline_or_default(None)).await
    }

    /// Runs a read that can take long on a blocking thread.
    async fn scan<T: Send + 'static>(
        self: &Arc<Self>,
        level: ReadLevel,
        work: impl FnOnce(&mut Store<'_>, &redis::Shared) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let view = self.fresh_view(level, self.replica.deadline_or_default(None)).await?;
        let server = Arc::clone(self);
        let pinned = Arc::clone(&view);
        let read = self
            .replica
            .shared
            .read_limits
            .page(move || server.read(&pinned, Isolation::PerRead, work))
            .await;
        self.confirm(level, &view, read, self.replica.deadline_or_default(None)).await
    }

    /// Runs `FLUSHDB` or `FLUSHALL` in steps, so that other writes can run in between.
    async fn flush(self: &Arc<Self>, batch: &Batch, level: ReadLevel) -> Result<Output, Error> {
        let mut flush = batch.flush()?;
        let deletion = match flush.databases() {
            databases if databases.len() == 1 => Deletion::FlushDatabase(databases.start),
            _ => Deletion::FlushAll,
        };
        let mut has_deleted_keys = false;
        loop {
            let step = if has_deleted_keys {
                DeletionStep::Later
            } else {
                DeletionStep::First(deletion.clone())
            };
            match self.flush_step(flush, step, level).await {
                Ok(Some(step)) => {
                    has_deleted_keys |= step.has_deleted_keys;
                    flush = step.remaining;
                }
                Ok(None) => return Ok(batch.answer(0, &Reply::Status("OK".into()))),
                // The error of a step claims that nothing has changed, which is no longer true.
                Err(error) if has_deleted_keys => {
                    return Err(indeterminate(&format!(
                        "only some keys were deleted; send the command again: {error}"
                    )));
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Deletes the next page of keys in one log entry. Returns `None` after the last page.
    async fn flush_step(
        self: &Arc<Self>,
        mut flush: Flush,
        step: DeletionStep,
        level: ReadLevel,
    ) -> Result<Option<FlushStep>, Error> {
        // The flush moves to the blocking thread and back.
        let find_keys = move |store: &mut Store<'_>, shared: &redis::Shared| {
            let deletions = flush.step(store, shared);
            (deletions, flush)
        };
        let (deletions, remaining) = self.scan(level, find_keys).await?;
        let Some(deletions) = deletions? else { return Ok(None) };
        let has_deleted_keys = !deletions.is_empty();
        let page = Action::Run(Arc::new(FlushedPage { deletions, step }));
        self.write(page, self.replica.deadline_or_default(None)).await.map_err(write_error)?;
        Ok(Some(FlushStep { remaining, has_deleted_keys }))
    }
}
