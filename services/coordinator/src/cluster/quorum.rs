//! Detects that this node has lost contact with the quorum, so that its streams and waits can end.
//!
//! Knowing a leader is not enough: behind a one-way partition, or with a stalled log, a node hears
//! its leader and still misses changes. The monitor therefore probes with a linearizable read
//! barrier, which succeeds only if a majority confirms the leader and this node has applied
//! everything that is committed. It probes only while a stream or a wait depends on the result.

use std::time::Duration;

use raft_node::{Group, QueryError};
use tokio::sync::watch;

use crate::state_machine::StoreMachine;

/// Election timeouts without a successful probe after which the quorum counts as lost. An ordinary
/// election takes between one and two.
const ELECTION_TIMEOUTS: u32 = 4;
/// Lower limit of that time, so that a short election timeout does not turn a slow disk into a
/// loss.
const MIN_PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Tracks whether this node has lost the quorum. Clones share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct QuorumMonitor(watch::Sender<bool>);

impl QuorumMonitor {
    /// Returns true if the last probe failed.
    pub(crate) fn is_lost(&self) -> bool {
        *self.0.borrow()
    }

    /// Resolves when the quorum is lost. The monitor probes for as long as such a future exists.
    pub(crate) fn lost(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut state = self.0.subscribe();
        async move {
            // The sender is dropped only when the node stops, which also ends a wait.
            let _ = state.wait_for(|is_lost| *is_lost).await;
        }
    }

    /// Probes once per election timeout, and continuously while the quorum is lost.
    pub(crate) async fn run(self, group: Group<StoreMachine>, election_timeout: Duration) {
        let timeout = (election_timeout * ELECTION_TIMEOUTS).max(MIN_PROBE_TIMEOUT);
        loop {
            if !self.is_lost() {
                tokio::time::sleep(election_timeout).await;
                if self.0.receiver_count() == 0 {
                    continue;
                }
            }
            let is_lost = tokio::time::timeout(timeout, probe(&group)).await.is_err();
            if is_lost == self.is_lost() {
                continue;
            }
            self.0.send_replace(is_lost);
            if is_lost {
                tracing::warn!("this node cannot reach a quorum; ending its watches and waits");
            } else {
                tracing::info!("this node has reached a quorum again");
            }
        }
    }
}

/// Resolves after a successful barrier. Too many pending reads are no evidence of a lost quorum.
async fn probe(group: &Group<StoreMachine>) {
    while !matches!(group.barrier().await, Ok(()) | Err(QueryError::Overloaded)) {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
