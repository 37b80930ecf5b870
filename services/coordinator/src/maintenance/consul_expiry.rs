//! Decides when the leader proposes [`ConsulCommand::Expire`].

use crate::coordinator::Coordinator;
use crate::error::{CommandError, Failure};
use crate::store::consul::ConsulCommand;
use crate::store::{Revision, Store};

/// The time between two searches for sessions whose checks another API has changed.
const SEARCH_INTERVAL_MS: u64 = 500;

#[derive(Debug, Default)]
pub(super) struct ConsulExpiry {
    /// The time and the revision of the last search that found no such session.
    searched_at_ms: u64,
    searched_revision: Revision,
}

impl ConsulExpiry {
    pub(super) async fn run_once(&mut self, coordinator: &Coordinator) -> Result<(), Failure> {
        let is_due = self.is_due(&*coordinator.recent().await, coordinator.now_ms());
        if !is_due {
            return Ok(());
        }
        match coordinator.consul(ConsulCommand::Expire).await {
            // Leases must still expire while a member runs an older release.
            Ok(_)
            | Err(CommandError::Refused(_) | CommandError::Failed(Failure::Outdated { .. })) => {
                Ok(())
            }
            Err(CommandError::Failed(failure)) => Err(failure),
        }
    }

    fn is_due(&mut self, store: &Store, now_ms: u64) -> bool {
        if store.timers.first_deadline_ms().is_some_and(|at_ms| now_ms >= at_ms) {
            return true;
        }
        if store.revision() == self.searched_revision
            || now_ms < self.searched_at_ms + SEARCH_INTERVAL_MS
        {
            return false;
        }
        let has_invalid = store.mvcc.catalog().invalid_sessions().next().is_some();
        if !has_invalid {
            (self.searched_at_ms, self.searched_revision) = (now_ms, store.revision());
        }
        has_invalid
    }
}
