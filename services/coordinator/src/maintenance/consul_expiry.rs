//! Decides when the leader proposes [`ConsulCommand::Expire`].

use std::time::Duration;

use chassis::jobs::Job;
use tokio::sync::watch;

use super::{MAX_INTERVAL, PeriodicJob};
use crate::coordinator::Coordinator;
use crate::error::{CommandError, Failure};
use crate::store::consul::ConsulCommand;
use crate::store::{Revision, Store};

/// The time between two searches for sessions whose checks another API has changed.
const SEARCH_INTERVAL_MS: u64 = 500;

#[derive(Debug)]
pub(super) struct ConsulExpiry {
    /// Timers may fire only after the leader has resumed them.
    initialized_term: watch::Receiver<Option<u64>>,
    /// The time and the revision of the last search that found no such session.
    searched_at_ms: u64,
    searched_revision: Revision,
}

impl PeriodicJob for ConsulExpiry {
    const NAME: &str = "consul_expiry";

    async fn run_once(&mut self, coordinator: &Coordinator, _: &Job) -> Result<Duration, Failure> {
        if !coordinator.leads() || *self.initialized_term.borrow() != Some(coordinator.term()) {
            return Ok(MAX_INTERVAL);
        }
        if self.is_due(&*coordinator.recent().await, coordinator.now_ms())
            && let Err(CommandError::Failed(failure)) =
                coordinator.consul(ConsulCommand::Expire).await
        {
            return Err(failure);
        }
        let next_ms = coordinator.recent().await.timers.first_deadline_ms();
        let until = |at_ms: u64| Duration::from_millis(at_ms.saturating_sub(coordinator.now_ms()));
        Ok(next_ms.map_or(MAX_INTERVAL, until))
    }
}

impl ConsulExpiry {
    pub(super) const fn new(initialized_term: watch::Receiver<Option<u64>>) -> Self {
        Self { initialized_term, searched_at_ms: 0, searched_revision: Revision(0) }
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
