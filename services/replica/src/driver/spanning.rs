//! Submits a write that [spans log entries](crate::log::parts), and may exceed the WAL's queue.
//!
//! **Invariant:** such a write ends a pause, and is the only write of its turn. The WAL can therefore
//! reject its last entries without affecting the outcome of another write.

use replication::Primary;
use replication::command::Command;
use storage::SubmitError;

use super::{Driver, Result};
use crate::log::{self, parts};
use crate::write::LogRejection;

/// Enough to fill one batch of the WAL while it syncs another.
const PARTS_IN_FLIGHT_MAX: usize = 8;

impl Driver {
    pub(super) fn is_submitting_parts(&self) -> bool {
        self.core.unlogged().first().is_some_and(parts::is_part)
    }

    /// Submits the parts that the WAL accepts, and leaves the others to the next sync or tick. A full
    /// disk abandons the write.
    pub(super) fn submit_parts(&mut self) -> Result<()> {
        if !self.is_submitting_parts() {
            return Ok(());
        }
        self.element_marker.set_release_0_4();
        self.end_turn();
        self.as_primary.start_turn();
        while self.is_submitting_parts() && self.tokens.len() < PARTS_IN_FLIGHT_MAX {
            match self.submit_next_part() {
                Ok(()) => self.renew_read_time_limits(),
                Err(SubmitError::QueueFull) => break,
                Err(SubmitError::DiskFull) => self.abandon_turn(LogRejection::DiskFull),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn submit_next_part(&mut self) -> Result<(), SubmitError> {
        let next = &self.core.unlogged()[..1];
        // A rejected submit would copy the part in every iteration.
        self.log.wal().room_for(next[0].command.len(), false)?;
        let wal_token = self.log.wal().submit(vec![log::append(next)])?;
        if let Some((token, part)) = self.core.primary().and_then(Primary::take_first_unlogged) {
            self.on_appended(wal_token, token, &[part]);
        }
        Ok(())
    }

    /// Withdraws the turn of a node that stays the primary. A no-op ends the logged parts, so that the
    /// engines can pass them.
    pub(super) fn abandon_turn(&mut self, reason: LogRejection) {
        let had_parts = self.is_submitting_parts();
        self.withdraw_turn(reason);
        if had_parts && self.is_log_inside_write() {
            self.append_command(Command::Begin)
                .expect("the core has accepted the parts, and is neither fenced nor fuller");
        }
    }

    pub(super) fn is_log_inside_write(&self) -> bool {
        self.tail.parts.contains(self.logged.index())
    }
}
