//! Submits a write that [spans log entries](crate::log::parts), and may exceed the WAL's queue.
//!
//! **Invariant:** such a write ends a pause, and is the only write of its turn. The WAL can therefore
//! reject its last entries without affecting the outcome of another write.

use std::time::Duration;

use replication::command::Command;
use replication::{Entry, IoToken};
use storage::SubmitError;

use super::{Driver, Result};
use crate::log;
use crate::write::LogRejection;

/// The WAL also gains capacity without a sync, when it has prepared a segment.
const CAPACITY_POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Driver {
    /// Submits the entries as fast as the WAL accepts them. A full disk abandons the write.
    pub(super) async fn log_parts(&mut self, token: IoToken, entries: &[Entry]) -> Result<()> {
        let _paused = self.report_pause(self.time.now_ms());
        let mut rest = entries;
        while let Some((next, later)) = rest.split_at_checked(1) {
            match self.log.wal().submit(vec![log::append(next)]) {
                Ok(wal_token) if later.is_empty() => self.on_appended(wal_token, token, next),
                Ok(_) => self.advance_logged(next),
                Err(SubmitError::QueueFull) => {
                    let _ =
                        tokio::time::timeout(CAPACITY_POLL_INTERVAL, self.durable.changed()).await;
                    self.on_durable()?;
                    continue;
                }
                Err(SubmitError::DiskFull) => {
                    self.abandon_write();
                    break;
                }
                Err(error) => return Err(error.into()),
            }
            rest = later;
            // Without a new view, the stall detector would take the driver for hung.
            self.published.send_modify(|_| ());
        }
        Ok(())
    }

    /// Rejects the write, and ends its logged parts with a no-op, so that the engines can pass them.
    fn abandon_write(&mut self) {
        self.reject_unlogged(LogRejection::DiskFull);
        if self.is_log_inside_write() {
            self.append_command(Command::Begin)
                .expect("no input can fence or fill the core during a turn");
        }
    }

    pub(super) fn is_log_inside_write(&self) -> bool {
        self.tail.parts.contains(self.logged.index())
    }
}
