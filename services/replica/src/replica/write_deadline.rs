//! Extends the deadline of a write that waits behind a [long one](crate::driver::PausedWrites) or a backlog.

use std::time::Instant;

use chassis::timer::timeout_at;

use super::ReplicaHandle;
use crate::driver::PauseStatus;
use crate::write::{AckOutcome, PendingWrite, WriteError};

/// The end of the wait for the ack level of a write.
#[derive(Clone, Copy)]
pub(crate) struct WriteDeadline {
    pub(crate) at: Instant,
    /// The client has not set the deadline, so it starts again after a pause.
    pub(crate) is_extensible: bool,
}

impl From<Instant> for WriteDeadline {
    fn from(at: Instant) -> Self {
        Self { at, is_extensible: false }
    }
}

impl ReplicaHandle {
    pub(crate) fn are_writes_paused(&self) -> bool {
        matches!(*self.shared.pause_status.lock(), PauseStatus::Active)
    }

    /// Returns whether writes wait for a long one or for a backlog.
    pub(crate) fn are_writes_held(&self) -> bool {
        matches!(*self.shared.pause_status.lock(), PauseStatus::Active | PauseStatus::Backlogged)
    }

    /// Returns the default deadline as counted from the latest pause, unless that has passed.
    pub(crate) fn deadline_after_pause(&self) -> Option<Instant> {
        let now = self.shared.clock.now();
        let start = match *self.shared.pause_status.lock() {
            PauseStatus::Never => return None,
            PauseStatus::Active | PauseStatus::Backlogged => now,
            PauseStatus::EndedAt(end) => end,
        };
        let deadline = start + self.shared.config.replication.wait_timeout();
        (deadline > now).then_some(deadline)
    }

    /// Continues the wait of a write whose deadline has passed. Returns `None` for an unknown outcome.
    pub(super) async fn outlast_pause(
        &self,
        pending: &mut PendingWrite,
        deadline: &mut WriteDeadline,
    ) -> Option<Result<AckOutcome, WriteError>> {
        while deadline.is_extensible
            && let Some(later) = self.deadline_after_pause()
        {
            deadline.at = later;
            // Further pauses do not delay a write that the driver has accepted.
            deadline.is_extensible = pending.accepted.get().is_none();
            if let Some(acked) = timeout_at(later.into(), &mut pending.acked).await {
                return acked.ok();
            }
        }
        // The order matters: a paused driver is not evaluating this write, and later skips it.
        pending.acked.close();
        let is_withdrawn = self.are_writes_held() && pending.accepted.get().is_none();
        is_withdrawn.then_some(Err(WriteError::Overloaded))
    }
}
