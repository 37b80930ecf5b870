//! What a leader does first in its term.

use std::time::Duration;

use chassis::StartError;

use crate::coordinator::{Coordinator, Failure};
use crate::store::Command;

/// How often a start tries its first command while the log makes room.
const START_RETRY: Duration = Duration::from_millis(10);

pub(crate) struct Leading {
    coordinator: Coordinator,
    /// The term whose first duties are done.
    term: Option<u64>,
    /// The store's time when those duties were done.
    term_start_ms: u64,
}

impl Leading {
    pub(crate) fn new(coordinator: Coordinator) -> Self {
        Self { coordinator, term: None, term_start_ms: 0 }
    }

    /// The store's time at which this node's term as the leader began, or `None` if it does not lead.
    pub(crate) fn term_start_ms(&self) -> Option<u64> {
        self.coordinator.leads().then_some(self.term_start_ms)
    }

    /// Says whether this node leads, after it has done what a new leader has to: the cluster gets
    /// its id, and leases go on from the time that the log has seen.
    pub(crate) async fn lead(&mut self) -> Result<bool, Failure> {
        if !self.coordinator.leads() {
            return Ok(false);
        }
        let term = self.coordinator.term();
        if self.term != Some(term) {
            self.coordinator.begin_time();
            if self.coordinator.snapshot().await?.cluster_id() == 0 {
                let (cluster_id, _) = uuid::Uuid::new_v4().as_u64_pair();
                self.coordinator.command(Command::Found { cluster_id }).await?;
            }
            self.coordinator.command(Command::Resume).await?;
            self.term = Some(term);
            self.term_start_ms = self.coordinator.now_ms();
        }
        Ok(true)
    }

    /// The same for a node that is alone, before it serves.
    pub(crate) async fn take_over_at_start(&mut self) -> Result<(), StartError> {
        loop {
            match self.lead().await {
                Ok(true) => return Ok(()),
                // On a full disk the log looks for room before it gives out its reserve.
                Ok(false) | Err(Failure::Overloaded) => tokio::time::sleep(START_RETRY).await,
                Err(failure) => {
                    return Err(StartError::with_source("cannot write to the log", failure));
                }
            }
        }
    }
}
