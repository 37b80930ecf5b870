//! The commands that a new leader proposes at the start of its term.

use std::time::Duration;

use chassis::StartError;
use tokio::sync::watch;

use crate::coordinator::Coordinator;
use crate::error::Failure;
use crate::store::Command;

/// Delay between attempts to propose the first command at startup.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) struct LeaderInit {
    coordinator: Coordinator,
    /// The last term that was initialized.
    term: watch::Sender<Option<u64>>,
    /// The time on the store's clock when that term was initialized.
    term_start_ms: u64,
}

impl LeaderInit {
    pub(crate) fn new(coordinator: Coordinator) -> Self {
        Self { coordinator, term: watch::Sender::new(None), term_start_ms: 0 }
    }

    /// Subscribes to the last term that was initialized.
    pub(super) fn initialized_term(&self) -> watch::Receiver<Option<u64>> {
        self.term.subscribe()
    }

    /// Returns the store's time at the start of this node's term, or `None` if it is not the
    /// leader.
    pub(crate) fn term_start_ms(&self) -> Option<u64> {
        self.coordinator.leads().then_some(self.term_start_ms)
    }

    /// Returns true if this node is the leader. Once per term, it first assigns the cluster ID if
    /// there is none and resumes the leases from the last logged time.
    pub(crate) async fn ensure_initialized(&mut self) -> Result<bool, Failure> {
        if !self.coordinator.leads() {
            return Ok(false);
        }
        let term = self.coordinator.term();
        if *self.term.borrow() != Some(term) {
            self.coordinator.start_clock();
            if self.coordinator.snapshot().await?.cluster_id() == 0 {
                let (cluster_id, _) = uuid::Uuid::new_v4().as_u64_pair();
                self.coordinator.command(Command::Found { cluster_id }).await?;
            }
            self.coordinator.command(Command::Resume).await?;
            self.term.send_replace(Some(term));
            self.term_start_ms = self.coordinator.now_ms();
        }
        Ok(true)
    }

    /// Waits until the only voter has become the leader and initialized its term.
    pub(crate) async fn initialize_at_start(&mut self) -> Result<(), StartError> {
        loop {
            match self.ensure_initialized().await {
                Ok(true) => return Ok(()),
                // On a full disk, the log rejects commands while it checks for space before
                // releasing its reserve.
                Ok(false) | Err(Failure::Overloaded) => tokio::time::sleep(RETRY_INTERVAL).await,
                Err(failure) => {
                    return Err(StartError::with_source("cannot write to the log", failure));
                }
            }
        }
    }
}
