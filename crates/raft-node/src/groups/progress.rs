//! The interface to the host's stall detection.

use std::time::Duration;

use super::{Group, Groups};
use crate::error::QueryError;
use crate::inbox::Input;
use crate::state_machine::StateMachine;

const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Interval at which a pending barrier is checked for waiting on local work.
const STATUS_INTERVAL: Duration = Duration::from_millis(500);

impl Groups {
    /// Exchanges no heartbeats and no Raft messages until `recovered` resolves. The host calls it
    /// when its disk has stalled. The node stays isolated if the call is cancelled.
    ///
    /// This turns the stall into a partition, which peers of any release handle: they elect other
    /// leaders, count this node as down, and transfer no leadership to it.
    pub async fn isolate_until(&self, recovered: impl Future<Output = ()>) {
        // Sending fails only during shutdown.
        let _ = self.shared.driver.send(Input::Isolate(true)).await;
        recovered.await;
        let _ = self.shared.driver.send(Input::Isolate(false)).await;
    }
}

impl<M: StateMachine> Group<M> {
    /// Resolves when there is evidence that this node follows a working majority.
    ///
    /// Knowing a leader is not enough: behind a one-way partition, a node hears its leader and
    /// still misses changes. The evidence is a read barrier, which also works in an idle group. A
    /// node that is merely slow passes while it writes or applies committed entries.
    pub async fn quorum_contact(&self) {
        let barrier = async {
            // Too many pending reads are no evidence of a lost quorum.
            while !matches!(self.barrier().await, Ok(()) | Err(QueryError::Overloaded)) {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        };
        let catching_up = async {
            loop {
                let before = *self.applied().borrow();
                tokio::time::sleep(STATUS_INTERVAL).await;
                let Ok(status) = self.status().await else { continue };
                let has_applied = *self.applied().borrow() > before;
                if status.leader.is_some() && (has_applied || status.commit > status.durable) {
                    return;
                }
            }
        };
        tokio::select! {
            () = barrier => {}
            () = catching_up => {}
        }
    }
}
