//! Makes writes wait while the primary works off earlier ones.
//!
//! At `store.max_tail_bytes`, proposals stay in their queue for as long as the tail can shrink, and their
//! default deadlines are extended. Otherwise the primary rejects them.
//!
//! **Invariant:** the driver evaluates no proposal while it reports a wait, so a client that gives up
//! knows that its write has no effect.

use replication::Index;

use super::pause::{PauseStatus, StatusGuard};
use super::{Core, Driver, INBOX_MAX, Proposal};
use crate::write::WriteError;

/// Ticks without progress after which writes stop waiting for the tail: one minute.
pub(super) const STALLED_TICKS_MAX: u32 = 600;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    Parts,
    FullTail,
}

#[derive(Default)]
pub(super) struct Backpressure {
    cause: Option<Cause>,
    status: Option<StatusGuard>,
    /// The commit index and the applied index at the last tick.
    progress: [Index; 2],
    stalled_ticks: u32,
}

impl Driver {
    fn is_tail_full(&self) -> bool {
        self.tail.memory_bytes() >= self.config.store.max_tail_bytes
    }

    /// Returns whether only a full tail prevents writes, and is expected to shrink.
    pub(super) fn waits_for_tail(&mut self) -> bool {
        self.is_tail_full()
            && matches!(self.may_write(), Err(WriteError::TailFull { .. }))
            && self.has_quorum()
            && !self.disk.is_low()
            && self.backpressure.stalled_ticks < STALLED_TICKS_MAX
    }

    fn has_quorum(&self) -> bool {
        let Core::Primary(primary) = &self.core else { return false };
        let acknowledging = primary
            .replicas()
            .filter(|(_, progress)| progress.connected && progress.confirmed.is_some());
        acknowledging.count() >= primary.replicas().count().div_ceil(2)
    }

    /// Tells the queued writes whether to wait beyond their deadline.
    pub(super) fn report_backpressure(&mut self) {
        let cause = if self.is_submitting_parts() {
            Some(Cause::Parts)
        } else {
            self.waits_for_tail().then_some(Cause::FullTail)
        };
        if std::mem::replace(&mut self.backpressure.cause, cause) == cause {
            return;
        }
        // The drop resets the status, so it comes first.
        drop(self.backpressure.status.take());
        let status = match cause {
            None => return,
            Some(Cause::Parts) => PauseStatus::Active,
            Some(Cause::FullTail) => PauseStatus::Backlogged,
        };
        self.backpressure.status = Some(self.report_pause(status));
    }

    pub(super) fn tick_backpressure(&mut self) {
        let progress = [self.core.commit(), self.applied];
        let previous = std::mem::replace(&mut self.backpressure.progress, progress);
        self.backpressure.stalled_ticks = if previous == progress && self.is_tail_full() {
            self.backpressure.stalled_ticks.saturating_add(1)
        } else {
            0
        };
        if !self.accepts_proposals() {
            // The memory budget does not count the write of a client that has given up.
            self.receive_proposals(INBOX_MAX);
            self.proposals.retain(|proposal| !is_abandoned(proposal));
        }
    }
}

fn is_abandoned(proposal: &Proposal) -> bool {
    match proposal {
        Proposal::Write(_, responder) | Proposal::Slots(_, responder) => {
            responder.reply.is_closed()
        }
        Proposal::Retry(proposal, _) => is_abandoned(proposal),
        Proposal::Blocking(write) => write.is_cancelled(),
        _ => false,
    }
}
