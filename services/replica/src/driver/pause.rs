//! Pauses the primary's writes while a long one is evaluated on another thread.
//!
//! A script or a command can run for seconds. In the driver, it would also hold up the acknowledgements of
//! earlier writes and the leadership checks of linearizable reads. During a pause the driver goes on with
//! those, and only appends nothing that changes a record.
//!
//! **Invariant:** the write that ends a pause is evaluated first, and only if the state is still that of
//! the paused view.

use std::sync::Arc;
use std::time::{Duration, Instant};

use chassis::clock::Clock;
use mutex::Mutex;
use tokio::sync::oneshot;

use super::{Driver, Proposal, Result};
use crate::view::View;
use crate::write::WriteError;

/// Time beyond the limit of a command after which writes resume, although the long one has not arrived.
const PAUSE_MARGIN: Duration = Duration::from_secs(5);

/// The driver's latest pause, as other tasks see it.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum PauseStatus {
    #[default]
    Never,
    /// The driver evaluates no proposal during a long write.
    Active,
    /// The driver evaluates no proposal until its tail has shrunk.
    Backlogged,
    EndedAt(Instant),
}

/// Keeps the status active until it is dropped.
pub(super) struct StatusGuard {
    status: Arc<Mutex<PauseStatus>>,
    clock: Clock,
}

impl Drop for StatusGuard {
    fn drop(&mut self) {
        *self.status.lock() = PauseStatus::EndedAt(self.clock.now());
    }
}

/// A granted pause. Dropping it resumes the writes.
pub(crate) struct PausedWrites {
    /// The state after all appended entries, durable or not. Only its records and `visible` are set.
    pub(crate) view: View,
    /// The group time at which keys count as expired.
    pub(crate) now_ms: u64,
    /// Takes the write, unless the pause has been cancelled.
    pub(crate) resume: oneshot::Sender<Proposal>,
}

pub(crate) type PauseRequest = oneshot::Sender<Result<PausedWrites, WriteError>>;

/// The driver's end of a pause.
#[derive(Default)]
pub(super) enum Pause {
    #[default]
    None,
    Waiting {
        write: oneshot::Receiver<Proposal>,
        deadline: Instant,
        _status: StatusGuard,
    },
    /// The write has arrived, and waits for the next turn.
    Ending(Box<Proposal>),
}

impl Pause {
    pub(super) const fn is_active(&self) -> bool {
        !matches!(self, Self::None)
    }

    /// Waits until the write arrives or its sender has gone. Cancel-safe.
    pub(super) async fn wait_for_write(&mut self) {
        let Self::Waiting { write, .. } = self else { return std::future::pending().await };
        *self = write.await.map_or(Self::None, |write| Self::Ending(Box::new(write)));
    }

    /// Ends the pause for a switchover, or because its view is no longer the state. The write, if it
    /// still comes, fails without an effect.
    pub(super) fn cancel(&mut self) {
        let write = match std::mem::take(self) {
            Self::None => None,
            Self::Waiting { mut write, .. } => {
                write.close();
                write.try_recv().ok()
            }
            Self::Ending(write) => Some(*write),
        };
        if let Some(Proposal::Write(_, responder) | Proposal::Slots(_, responder)) = write {
            let _ = responder.reply.send(Err(WriteError::Overloaded));
        }
    }

    pub(super) fn cancel_if_overdue(&mut self, now: Instant) {
        if matches!(self, Self::Waiting { deadline, .. } if now > *deadline) {
            self.cancel();
        }
    }
}

impl Driver {
    pub(super) fn start_pause(&mut self, request: PauseRequest, now_ms: u64) {
        if let Err(error) = self.may_write() {
            let _ = request.send(Err(error));
            return;
        }
        self.seal_shared_entry();
        let view = self.appended_view();
        let guard = self.report_pause(PauseStatus::Active);
        let (resume, write) = oneshot::channel();
        if request.send(Ok(PausedWrites { view, now_ms, resume })).is_ok() {
            self.read_time.start_pause(now_ms);
            let deadline = self.clock.now() + self.config.redis.command_timeout() + PAUSE_MARGIN;
            self.pause = Pause::Waiting { write, deadline, _status: guard };
        }
    }

    /// Makes queued writes wait beyond their deadline.
    pub(super) fn report_pause(&self, status: PauseStatus) -> StatusGuard {
        *self.pause_status.lock() = status;
        StatusGuard { status: Arc::clone(&self.pause_status), clock: self.clock.clone() }
    }

    /// Evaluates the write that ends the pause, if it has arrived and can start a turn.
    pub(super) fn end_pause(&mut self) -> Result<()> {
        match std::mem::take(&mut self.pause) {
            Pause::Ending(write) if !self.has_unlogged_entries() => {
                self.turn.may_span_entries = true;
                self.propose(*write, self.time.now_ms())?;
                self.turn.may_span_entries = false;
                if self.has_unlogged_entries() {
                    self.keep_paused_time();
                }
            }
            other => self.pause = other,
        }
        Ok(())
    }
}
