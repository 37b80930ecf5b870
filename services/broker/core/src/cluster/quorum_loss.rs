//! The handover of a queue that loses its majority because a follower stops.
//!
//! Its leader can commit nothing afterwards, not even when it stops too. The follower therefore asks it to
//! log its deliveries first. A leader of release 0.3.0 rejects that request.

use consensus::{NodeId, PeerStatus};
use runtime::Spawn as _;
use serde::{Deserialize, Serialize};

use super::handover;
use crate::directory::QueueHandle;
use crate::error::{LogError, MessageError};
use crate::route::{Op, OpContext, OpKind, Router, RunsOn};

/// Election timeouts after which a leader that has kept its majority resumes its deliveries.
const PAUSE_ELECTIONS: u32 = 4;

/// Notifies the leader of a queue, if that is another broker which needs this one for its majority.
pub(super) async fn announce(router: &Router, queue: &QueueHandle) {
    let me = router.node.id();
    let route = &queue.route;
    let replicas: Vec<NodeId> = route.placement().nodes().collect();
    let remains = |node: &&NodeId| **node != me && router.node.groups.is_connected(**node);
    if 2 * replicas.iter().filter(remains).count() > replicas.len() {
        return;
    }
    let Some(group) = route.group() else { return };
    let Some(leader) = route.leader(me).filter(|leader| *leader != me) else { return };
    if group.local(|machine| machine.state.is_empty()).await.unwrap_or(true) {
        return;
    }
    let request = PrepareQuorumLoss { stopping: me };
    if let Err(error) = router.call(leader, route.id, &request).await {
        tracing::debug!(title = route.title(), %error, "cannot announce the loss of a majority");
    }
}

/// Makes a leader pause and log its deliveries, unless it has a majority without `stopping`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PrepareQuorumLoss {
    stopping: NodeId,
}

impl Op for PrepareQuorumLoss {
    const KIND: OpKind = OpKind::PrepareQuorumLoss;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    type On = QueueHandle;
    type Reply = ();

    async fn run(self, ctx: OpContext<QueueHandle>) -> Result<Self::Reply, MessageError> {
        let node = ctx.node();
        let term = ctx.term()?;
        let status = ctx.group.status().await.map_err(|_| LogError::Stopped)?;
        let voters = &status.membership.voters;
        let remains = |peer: &&PeerStatus| {
            let is_other = peer.node != node.id() && peer.node != self.stopping;
            let is_up = peer.reachable && node.groups.is_connected(peer.node);
            is_other && is_up && voters.contains(&peer.node)
        };
        let followers = status.peers.iter().filter(remains).count();
        if 2 * (followers + 1) > voters.len() {
            return Ok(());
        }
        let pause = handover::pause(&ctx.handle.route, &ctx.group).await;
        let max_pause = ctx.router.election_timeout * PAUSE_ELECTIONS;
        let mut leadership = ctx.group.leadership();
        node.tasks.spawn_until("paused_deliveries", node.stop.clone(), async move {
            let deposed = leadership.wait_for(|now| !now.is_here || now.term != term);
            let _ = tokio::time::timeout(max_pause, deposed).await;
            drop(pause);
        });
        Ok(())
    }
}
