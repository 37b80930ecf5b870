//! The steps with which a stopping node leaves its groups without failing a request.

use consensus::{NodeId, PeerStatus, RoleName, Status, Term};
use erased::boxed;
use tokio::time::Duration;

use super::{Group, Groups};
use crate::inbox::{Input, call};
use crate::state_machine::StateMachine;

/// The time for a peer to act on a message, in addition to the round trip.
const LINGER: Duration = Duration::from_millis(50);
const MAX_LINGER: Duration = Duration::from_secs(1);

impl<M: StateMachine> Group<M> {
    /// Selects the voter that should lead after this node has stopped. The nodes in `stopping` stop
    /// too, and those that are `impaired` are a last resort. Returns `None` if this node does not lead,
    /// or if the remaining voters are no majority.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[boxed]
    pub async fn successor(&self, stopping: &[NodeId], impaired: &[NodeId]) -> Option<NodeId> {
        select_successor(&self.status().await.ok()?, stopping, impaired)
    }

    /// Waits until a leader of a term after `term` is known, for as long as a transfer can take.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[boxed]
    pub async fn wait_for_successor(&self, term: Term) {
        let timeout = Duration::from_millis(self.shared.config.election_ms);
        let mut leadership = self.leadership();
        let elected = leadership.wait_for(|now| now.term > term && now.leader.is_some());
        // The caller reads the outcome from the leadership.
        let _ = tokio::time::timeout(timeout, elected).await;
    }

    /// Transfers leadership to the [successor](Self::successor), if there is one, and waits for it.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[boxed]
    pub async fn hand_over(&self, stopping: &[NodeId], impaired: &[NodeId]) {
        let term = self.term();
        if let Some(to) = self.successor(stopping, impaired).await
            && matches!(self.transfer(to).await, Ok(Ok(())))
        {
            self.wait_for_successor(term).await;
        }
    }
}

impl Groups {
    /// Waits for one round trip to the slowest peer. That peer then knows of this node's last
    /// transfers, and the requests that it has sent before have arrived.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[boxed]
    pub async fn linger(&self) {
        let report = call(&self.shared.driver, Input::Report).await.unwrap_or_default();
        if let Some(round_trip_ms) = report.max_round_trip_ms {
            let delay = LINGER + Duration::from_millis(round_trip_ms);
            tokio::time::sleep(delay.min(MAX_LINGER)).await;
        }
    }
}

fn select_successor(status: &Status, stopping: &[NodeId], impaired: &[NodeId]) -> Option<NodeId> {
    let voters = &status.membership.voters;
    let remains = |peer: &&PeerStatus| {
        let is_other_voter = voters.contains(&peer.node) && Some(peer.node) != status.leader;
        is_other_voter && peer.reachable && !stopping.contains(&peer.node)
    };
    let remaining = status.peers.iter().filter(remains);
    if status.role != RoleName::Leader || 2 * remaining.clone().count() <= voters.len() {
        return None;
    }
    // The random number spreads the groups over equally good nodes.
    let best = remaining.max_by_key(|peer| {
        let is_current = peer.matched >= status.commit;
        (is_current, !impaired.contains(&peer.node), peer.matched, rand::random::<u32>())
    });
    best.map(|peer| peer.node)
}
