//! Pauses the deliveries of a group, so that its leader can log all leases before a handover.

use tokio::sync::watch;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::error::LogError;

/// Admits the operations that start or change leases. Only the leader task closes and opens it.
#[derive(Default)]
pub(crate) struct DeliveryGate {
    admitted: TaskTracker,
    state: watch::Sender<PauseState>,
}

#[derive(Default)]
struct PauseState {
    requests: usize,
    /// The leader task has logged the leases, or has failed to.
    is_complete: bool,
}

/// A request to keep the gate closed. Dropping it lets the deliveries resume.
pub(crate) struct Pause(watch::Sender<PauseState>);

impl DeliveryGate {
    /// Admits an operation, which delays a pause until it drops the token. During a pause, the error
    /// makes the caller retry on the next leader.
    pub(crate) fn enter(&self) -> Result<TaskTrackerToken, LogError> {
        // The token comes first, so that a concurrent `close` waits for it.
        let token = self.admitted.token();
        if self.admitted.is_closed() { Err(LogError::NoLeader { hint: None }) } else { Ok(token) }
    }

    pub(crate) fn request_pause(&self) -> Pause {
        self.state.send_modify(|state| state.requests += 1);
        Pause(self.state.clone())
    }

    pub(crate) fn is_pause_requested(&self) -> bool {
        self.state.borrow().requests > 0
    }

    pub(crate) async fn pause_requested(&self) {
        self.wait_for(|state| state.requests > 0).await;
    }

    pub(crate) async fn pause_completed(&self) {
        self.wait_for(|state| state.is_complete).await;
    }

    /// Closes the gate, and waits for the admitted operations. Returns false if the pause ends first.
    pub(crate) async fn close(&self) -> bool {
        self.admitted.close();
        tokio::select! {
            biased;
            () = self.admitted.wait() => true,
            () = self.wait_for(|state| state.requests == 0) => false,
        }
    }

    /// Reports the pause as complete, and waits for its end.
    pub(crate) async fn hold(&self) {
        self.set_complete(true);
        self.wait_for(|state| state.requests == 0).await;
        self.set_complete(false);
    }

    pub(crate) fn open(&self) {
        if self.admitted.reopen() {
            self.set_complete(false);
        }
    }

    fn set_complete(&self, is_complete: bool) {
        self.state.send_modify(|state| state.is_complete = is_complete);
    }

    async fn wait_for(&self, condition: fn(&PauseState) -> bool) {
        // This cannot fail, because the gate owns a sender.
        let _ = self.state.subscribe().wait_for(condition).await;
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        self.0.send_modify(|state| state.requests -= 1);
    }
}
