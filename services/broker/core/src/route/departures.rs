//! Routing around a restart: requests avoid a stopping broker, and use it again as soon as it returns.

use std::time::Duration;

use consensus::NodeId;
use mutex::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::Router;

/// Interval between the checks for the return of an unresponsive peer.
const RETURN_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(crate) struct Departures {
    /// The peers that have announced their shutdown.
    stopping: Mutex<Vec<NodeId>>,
    /// The peer calls that this broker is executing. It rejects new ones once this is closed.
    pub(crate) peer_calls: TaskTracker,
    /// Cancelled when this broker has handed over its groups at the start of its shutdown.
    pub(crate) handed_over: CancellationToken,
}

impl Departures {
    pub(crate) fn stopping(&self) -> Vec<NodeId> {
        self.stopping.lock().clone()
    }

    pub(crate) fn set_stopping(&self, nodes: Vec<NodeId>) {
        *self.stopping.lock() = nodes;
    }

    /// Removes the stopping brokers, unless no other remains. A write that meets a closing connection
    /// has an unknown outcome.
    pub(super) fn avoid_stopping(&self, candidates: &mut Vec<NodeId>) {
        let stopping = self.stopping.lock();
        if candidates.iter().any(|node| !stopping.contains(node)) {
            candidates.retain(|node| !stopping.contains(node));
        }
    }
}

impl Router {
    /// Waits for the next round of probes, which starts early if an unresponsive peer has a Raft stream
    /// again. In a rolling restart, that peer is about to lead.
    pub(super) async fn sleep_unless_peer_returns(&self, interval: Duration) {
        let is_connected = |node: &NodeId| self.node.groups.is_connected(*node);
        let mut absent = self.peers.nodes();
        absent.retain(|node| self.peers.is_unresponsive(*node));
        let returned = async {
            loop {
                tokio::time::sleep(RETURN_INTERVAL).await;
                if absent.iter().any(is_connected) {
                    return;
                }
            }
        };
        tokio::select! {
            () = tokio::time::sleep(interval) => (),
            () = returned, if !absent.is_empty() => (),
        }
    }
}
