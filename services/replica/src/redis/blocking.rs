//! Runs a blocking command, such as `BLPOP`, as a [blocking write](crate::blocking_write).
//!
//! It has two phases. The connection layer cancels the [wait](BlockingCommand::wait) as soon as the
//! connection starts to close. It never cancels the [reply](BlockingCommand::finish), so a job that the
//! driver has already removed still reaches its worker during a drain.

use std::future::pending;
use std::sync::{Arc, OnceLock};

use api::replica::AckLevel;
use bytes::Bytes;
use chassis::Caller;
use chassis::connections::{Consumption, Listing, Resource};
use chassis::progress::Cause;
use mutex::Mutex;
use redis::{Batch, Error, Kind, Output, Reply, Unblock, Wait};
use replication::command::Change;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Server;
use super::execute::{ChargedOutput, RETRY_DELAY, unconfirmed, write_error};
use super::trace::{self, Tracer};
use crate::blocking_write::{Attempt, AwaitedKey, BlockingProcedure, BlockingWrite};
use crate::driver::Proposal;
use crate::store::engine::EngineError;
use crate::write::{PendingWrite, State, WriteError};

/// The memory of a waiter for each argument, besides its bytes. Most of it is the queue of a key.
const ARGUMENT_BYTES: usize = 1024;
/// The number of keys of one command for which the client is listed as a consumer.
const MAX_LISTED_KEYS: usize = 16;

/// The connection that has sent a blocking command.
pub(super) struct Worker {
    pub(super) id: u64,
    pub(super) caller: Caller,
    pub(super) listing: Listing,
}

impl Worker {
    /// Lists the client as a consumer of the command's keys, under their names in the REST API.
    pub(super) fn list_consumer(&self, wait: &Wait) -> Vec<Consumption> {
        let names = wait.keys.iter().take(MAX_LISTED_KEYS).map(|key| &key[1..]);
        names.map(|name| self.listing.poll(Resource::new("key", name))).collect()
    }
}

/// Returns an upper bound of the memory of a command that waits.
pub(super) fn waiter_bytes(batch: &Batch) -> usize {
    // The queues of the waiters have a second copy of each key.
    batch.arguments().iter().map(|argument| 2 * argument.len() + ARGUMENT_BYTES).sum()
}

pub(super) fn unblocked_error() -> Error {
    Error::new("UNBLOCKED client unblocked via CLIENT UNBLOCK")
}

/// The end of a wait. Only a claimed write can have changed something.
enum WaitEnd {
    /// The driver has served the command, has rejected it, or has timed it out.
    Claimed(PendingWrite),
    NotSubmitted(WriteError),
    Stalled(Cause),
    Unblocked(Unblock),
}

/// The next step of a connection whose wait has ended.
pub(super) enum Next {
    Reply(Output),
    /// This node cannot serve workers, so the client must look for another one.
    ReplyAndClose(Output),
    /// The node has rejected the command for a reason that passes soon, or its element has gone.
    WaitAgain,
    /// The command has changed nothing, and its connection is closing.
    Cancelled,
}

/// The results of the first run of a command in the driver.
struct FirstRun {
    wait: Arc<Wait>,
    _consumptions: Vec<Consumption>,
}

/// A batch of [`Kind::Blocking`], which its connection shares with the driver.
pub(super) struct BlockingCommand {
    server: Arc<Server>,
    batch: Arc<Batch>,
    worker: Worker,
    /// An upper bound of its memory, which the connection charges to the budget.
    pub(super) bytes: usize,
    arrived_at: Instant,
    /// The end of the retries, from the first transient error on.
    retry_deadline: OnceLock<Instant>,
    first_run: OnceLock<FirstRun>,
    /// The reply of the run that has ended the wait. A timeout has none.
    output: Mutex<Option<ChargedOutput>>,
    end: Mutex<Option<WaitEnd>>,
}

/// A write that is in the driver. Dropping it cancels the write, unless the driver has claimed it.
struct Submission<'a> {
    command: &'a BlockingCommand,
    claimed: oneshot::Receiver<PendingWrite>,
}

impl Drop for Submission<'_> {
    fn drop(&mut self) {
        self.claimed.close();
        if let Ok(pending) = self.claimed.try_recv() {
            *self.command.end.lock() = Some(WaitEnd::Claimed(pending));
        }
    }
}

impl BlockingCommand {
    pub(super) fn new(server: Arc<Server>, batch: Arc<Batch>, worker: Worker) -> Self {
        Self {
            bytes: waiter_bytes(&batch),
            server,
            batch,
            worker,
            arrived_at: Instant::now(),
            retry_deadline: OnceLock::new(),
            first_run: OnceLock::new(),
            output: Mutex::default(),
            end: Mutex::default(),
        }
    }

    /// Submits the command, and waits until [`Self::finish`] can tell its outcome.
    pub(super) async fn wait(self: &Arc<Self>) {
        if self.retry_deadline.get().is_some() {
            tokio::time::sleep(RETRY_DELAY).await;
        } else {
            // The connection first notices if the client has closed its socket behind the command.
            tokio::task::yield_now().await;
        }
        let server = &self.server;
        let (claimed, receiver) = oneshot::channel();
        let procedure = Arc::clone(self);
        let write =
            BlockingWrite { procedure, ack: server.ack(), arrived_at: self.arrived_at, claimed };
        if let Err(error) = server.replica.submit(Proposal::Blocking(Box::new(write))) {
            *self.end.lock() = Some(WaitEnd::NotSubmitted(error));
            return;
        }
        let mut submission = Submission { command: self, claimed: receiver };
        let mut registration = server.blocked.register(self.worker.id, self.worker.caller.clone());
        // The driver may have run the command before it was registered.
        if let Some(run) = self.first_run.get() {
            server.blocked.set_wait(self.worker.id, &run.wait);
        }
        let end = tokio::select! {
            biased;
            claimed = &mut submission.claimed => claimed.ok().map(WaitEnd::Claimed),
            Ok(reason) = &mut registration.unblocked => Some(WaitEnd::Unblocked(reason)),
            cause = self.stalled() => Some(WaitEnd::Stalled(cause)),
        };
        // The drop of `submission` replaces this if the driver has claimed the write since.
        *self.end.lock() = end;
    }

    /// Resolves when the node has a stall that keeps it from serving any waiter.
    async fn stalled(&self) -> Cause {
        let shared = &self.server.replica.shared;
        let without_quorum = async {
            // A static primary acknowledges `async` writes without any replica.
            if shared.config.redis.ack == AckLevel::Async && !shared.promotion.elects() {
                pending::<()>().await;
            }
            shared.progress.stalled_by(Cause::Quorum).await;
        };
        tokio::select! {
            () = shared.progress.stalled_by(Cause::Disk) => Cause::Disk,
            () = without_quorum => Cause::Quorum,
        }
    }

    /// Returns the next step, after the future of [`Self::wait`] has completed or was dropped.
    pub(super) async fn finish(&self, tracer: &Tracer) -> Next {
        let end = self.end.lock().take();
        let output = self.output.lock().take();
        match end {
            None => Next::Cancelled,
            Some(WaitEnd::Claimed(pending)) => match output {
                Some(output) => self.confirm_reply(pending, output, tracer).await,
                None => self.confirm_timeout(pending, tracer).await,
            },
            Some(WaitEnd::NotSubmitted(error)) => self.retry_or_fail(error, tracer),
            Some(WaitEnd::Stalled(cause)) => {
                let reason = match cause {
                    Cause::Disk => "the disk of this node is stalled",
                    _ => "this node has no contact with a majority of its group",
                };
                let error = format!("MASTERDOWN {reason}; connect to the current primary");
                Next::ReplyAndClose(self.fail(Error::new(error), tracer))
            }
            Some(WaitEnd::Unblocked(Unblock::Error)) => {
                Next::Reply(self.fail(unblocked_error(), tracer))
            }
            Some(WaitEnd::Unblocked(_)) => Next::Reply(self.batch.answer(0, &Reply::NullArray)),
        }
    }

    /// Waits until the run that produced `output` has reached its ack level. The span and the duration
    /// start here, so that neither depends on how long the queue was empty.
    async fn confirm_reply(
        &self,
        pending: PendingWrite,
        output: ChargedOutput,
        tracer: &Tracer,
    ) -> Next {
        let server = &self.server;
        let replica = &server.replica;
        let span = tracer.start(&self.batch, 0);
        let started = replica.shared.clock.now();
        let acknowledged =
            replica.acknowledged(pending, server.ack(), replica.deadline_or_default(None));
        let result = span.instrument(acknowledged).await;
        server.metrics.observe(Kind::Write, replica.shared.clock.now() - started);
        let result = match result {
            Ok(_) if output.output.has_long_write => {
                match Box::pin(server.run_long_write(&self.batch, 0)).await {
                    // Another client has taken the element meanwhile.
                    Ok(rerun) if rerun.wait.as_ref().is_some_and(|wait| wait.is_blocked) => {
                        return Next::WaitAgain;
                    }
                    result => result,
                }
            }
            Ok(_) => Ok(output.output),
            Err(error) if self.may_retry(&error) => return Next::WaitAgain,
            Err(error) => Err(write_error(error)),
        };
        trace::finish(span, &result);
        Next::Reply(result.unwrap_or_else(|error| self.batch.answer(0, &Reply::Error(error))))
    }

    /// Waits for the outcome of a write that the driver has timed out or rejected. A timeout is an idle
    /// poll, so it has a span only if it fails.
    async fn confirm_timeout(&self, pending: PendingWrite, tracer: &Tracer) -> Next {
        let replica = &self.server.replica;
        let deadline = replica.deadline_or_default(None);
        match replica.acknowledged(pending, self.server.ack(), deadline).await {
            Ok(_) => Next::Reply(self.batch.answer(0, &Reply::NullArray)),
            // The command itself has logged nothing, so its outcome is known.
            Err(WriteError::Indeterminate { .. }) => Next::Reply(self.fail(unconfirmed(), tracer)),
            Err(error) => self.retry_or_fail(error, tracer),
        }
    }

    fn may_retry(&self, error: &WriteError) -> bool {
        let timeout = self.server.replica.shared.config.replication.wait_timeout();
        let now = Instant::now();
        error.is_transient()
            && (now < *self.retry_deadline.get_or_init(|| now + timeout)
                || self.server.replica.are_writes_held())
    }

    fn retry_or_fail(&self, error: WriteError, tracer: &Tracer) -> Next {
        if self.may_retry(&error) {
            return Next::WaitAgain;
        }
        Next::Reply(self.fail(write_error(error), tracer))
    }

    /// Records the span of a command that has changed nothing, and returns `error` as its reply.
    pub(super) fn fail(&self, error: Error, tracer: &Tracer) -> Output {
        let output = self.batch.answer(0, &Reply::Error(error.clone()));
        trace::finish(tracer.start(&self.batch, 0), &Err(error));
        output
    }
}

impl BlockingProcedure for BlockingCommand {
    fn attempt(&self, state: &mut dyn State, now_ms: u64) -> Result<Attempt, WriteError> {
        let (mut output, effects) = self.server.run_commands(&self.batch, 0, state, now_ms)?;
        // A command with invalid arguments has only its error.
        if let Some(wait) = output.output.wait.take() {
            let is_blocked = wait.is_blocked;
            let FirstRun { wait, .. } = self.first_run.get_or_init(|| FirstRun {
                _consumptions: self.worker.list_consumer(&wait),
                wait: wait.into(),
            });
            if is_blocked {
                self.server.blocked.set_wait(self.worker.id, wait);
                let awaited =
                    |key: &Bytes| AwaitedKey { key: key.clone(), condition: wait.condition() };
                let keys = wait.keys.iter().map(awaited).collect();
                return Ok(Attempt::Blocked { keys, timeout: wait.timeout, registration: effects });
            }
        }
        *self.output.lock() = Some(output);
        Ok(Attempt::Done(effects))
    }

    fn dry_run(&self, state: &mut dyn State, now_ms: u64) -> Result<Vec<Change>, WriteError> {
        let (_, effects) = self.server.run_commands(&self.batch, 0, state, now_ms)?;
        Ok(effects.changes)
    }

    fn is_ready(&self, state: &mut dyn State, key: &Bytes) -> Result<bool, EngineError> {
        let record = state.get(key)?;
        Ok(self.first_run.get().is_some_and(|run| run.wait.is_met_by(record.as_ref())))
    }

    /// The connection's task may not have noticed a revocation or the drain yet.
    fn may_deliver(&self) -> bool {
        !self.worker.caller.is_revoked() && !self.server.draining.is_cancelled()
    }
}
