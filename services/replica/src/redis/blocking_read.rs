//! Runs `XREAD` with `BLOCK` on any node, without the driver.
//!
//! The command first runs like any read. If it finds nothing, it [watches](crate::key_watchers) its keys,
//! and runs again whenever one of them may have a new entry. A read changes nothing, so the connection
//! layer can cancel it at any time.

use std::sync::Arc;

use bytes::Bytes;
use chassis::progress::Cause;
use redis::{Batch, Error, Kind, Output, Reply, Unblock, Wait};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use super::Server;
use super::blocking::{Worker, unblocked_error};
use super::read_promise::{ReadLevel, ReadPromise};
use super::trace::{self, Tracer};

/// The end of the wait of a [`BlockingRead`].
pub(super) struct ReadOutcome {
    pub(super) output: Output,
    /// This node cannot serve reads, so the client must look for another one.
    pub(super) closes_connection: bool,
}

/// The connection's end of a read that waits.
pub(super) struct PendingRead {
    /// An upper bound of its memory, which the connection charges to the budget.
    pub(super) bytes: usize,
    pub(super) outcome: oneshot::Receiver<ReadOutcome>,
}

/// A batch of [`Kind::BlockingRead`] that has found nothing.
pub(super) struct BlockingRead {
    pub(super) server: Arc<Server>,
    /// The command, with the ids that `$` had in its first run.
    pub(super) resumed: Arc<Batch>,
    pub(super) wait: Arc<Wait>,
    pub(super) worker: Worker,
    pub(super) promise: ReadPromise,
    pub(super) tracer: Tracer,
    pub(super) arrived_at: Instant,
}

impl Server {
    /// Runs a batch of [`Kind::BlockingRead`] once. A run that finds nothing has no span.
    pub(super) async fn poll(
        self: &Arc<Self>,
        batch: &Arc<Batch>,
        promise: &ReadPromise,
        tracer: &Tracer,
    ) -> Output {
        let clock = &self.replica.shared.clock;
        let started = clock.now();
        let result = self.run(batch, 0, promise, self.replica.deadline_or_default(None)).await;
        if !result.as_ref().is_ok_and(|output| output.wait.is_some()) {
            self.metrics.observe(Kind::Read, clock.now() - started);
            trace::finish(tracer.start(batch, 0), &result);
        }
        result.unwrap_or_else(|error| batch.answer(0, &Reply::Error(error)))
    }
}

impl BlockingRead {
    /// Waits until the command has a reply.
    pub(super) async fn run(self) -> ReadOutcome {
        let server = &self.server;
        let _consumptions = self.worker.list_consumer(&self.wait);
        let mut registration = server.blocked.register(self.worker.id, self.worker.caller.clone());
        server.blocked.set_wait(self.worker.id, &self.wait);
        let output = tokio::select! {
            output = self.read_when_ready() => output,
            Ok(reason) = &mut registration.unblocked => match reason {
                Unblock::Error => self.fail(unblocked_error()),
                _ => self.resumed.answer(0, &Reply::NullArray),
            },
            reason = self.stalled() => {
                let error = Error::new(format_args!("MASTERDOWN {reason}; connect to another node"));
                return ReadOutcome { output: self.fail(error), closes_connection: true };
            }
        };
        ReadOutcome { output, closes_connection: false }
    }

    /// Returns the first reply with entries or an error, or that of the run at the timeout.
    async fn read_when_ready(&self) -> Output {
        let watch = self.server.replica.shared.key_watchers.watch(self.wait.keys.clone());
        let deadline = self.wait.timeout.and_then(|timeout| self.arrived_at.checked_add(timeout));
        loop {
            let has_timed_out = deadline.is_some_and(|deadline| Instant::now() >= deadline);
            if has_timed_out || self.is_any_key_ready() {
                let output = self.server.poll(&self.resumed, &self.promise, &self.tracer).await;
                if has_timed_out || output.wait.is_none() {
                    return output;
                }
            }
            match deadline {
                Some(deadline) => tokio::select! {
                    () = watch.changed() => (),
                    () = sleep_until(deadline) => (),
                },
                None => watch.changed().await,
            }
        }
    }

    /// Checks the headers alone, which needs no confirmation of the leadership.
    fn is_any_key_ready(&self) -> bool {
        let view = self.server.replica.view();
        let is_ready = |(index, key): (usize, &Bytes)| match view.get(key) {
            Ok((record, _)) => self.wait.is_met_at(index, record.as_ref()),
            // The read reports the error.
            Err(_) => true,
        };
        self.wait.keys.iter().enumerate().any(is_ready)
    }

    /// Resolves with the reason when the node has a stall that keeps new entries from its readers.
    async fn stalled(&self) -> String {
        let progress = &self.server.replica.shared.progress;
        if self.promise.level(self.server.ack()) != ReadLevel::Primary {
            return progress.stalled().await.reason;
        }
        // The ack levels `async` and `semi` work without a quorum.
        progress.stalled_by(Cause::Disk).await;
        "the disk of this node is stalled".to_owned()
    }

    fn fail(&self, error: Error) -> Output {
        let output = self.resumed.answer(0, &Reply::Error(error.clone()));
        trace::finish(self.tracer.start(&self.resumed, 0), &Err(error));
        output
    }
}
