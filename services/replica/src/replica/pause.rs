//! Requests a pause of all other writes from the driver.

use tokio::sync::oneshot;
use tokio::time::timeout_at;

use super::ReplicaHandle;
use crate::driver::{PausedWrites, Proposal};
use crate::write::WriteError;

impl ReplicaHandle {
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
