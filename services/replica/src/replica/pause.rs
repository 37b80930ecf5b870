//! Requests a pause of all other writes from the driver.

use tokio::sync::oneshot;
use tokio::time::timeout_at;

use super::ReplicaHandle;
use crate::driver::{PausedWrites, Proposal};
use crate::write::WriteError;

impl ReplicaHandle {
    /// Submits a proposal that may span log entries, and so must end a pause.
    pub(super) async fn submit_spanning(&self, proposal: Proposal) -> Result<(), WriteError> {
        let resume = self.pause_writes().await?.resume;
        resume.send(proposal).map_err(|_| WriteError::Overloaded)
    }

    /// Waits for a pause, behind any earlier long writes.
    pub(crate) async fn pause_writes(&self) -> Result<PausedWrites, WriteError> {
        let (request, mut granted) = oneshot::channel();
        self.submit(Proposal::Pause(request))?;
        let mut deadline = self.deadline_or_default(None);
        loop {
            if let Ok(paused) = timeout_at(deadline.into(), &mut granted).await {
                return paused.map_err(|_closed| WriteError::Stopped)?;
            }
            deadline = self.deadline_after_pause().ok_or(WriteError::Overloaded)?;
        }
    }
}
