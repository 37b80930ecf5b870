//! The part of a forced recovery that runs on the broker that hosts a replica.

use std::time::Duration;

use consensus::{GroupId, Index, Membership, Term};
use messaging::skip::SkipIds;
use serde::{Deserialize, Serialize};

use crate::directory::{GroupRoute, with_handle};
use crate::error::{LogError, MessageError};
use crate::node::Node;
use crate::route::{OpKind, PeerRequest};
use crate::storage::state_machine::HostedMachine;

/// Pause while a forced replica elects itself.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A request to the broker that hosts a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RecoverReplica {
    /// Only reports the replica's state.
    Inspect,
    /// Makes the replica the only member of its group, skips the offsets and ids that the lost
    /// replicas may have assigned, and waits until that is durable.
    Force,
}

/// The state of a replica that a group can continue from.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaState {
    pub(super) last_term: Term,
    pub(super) last_index: Index,
    pub(super) membership: Membership,
}

impl PeerRequest for RecoverReplica {
    const KIND: OpKind = OpKind::RecoverReplica;
    const IDEMPOTENT: bool = false;
    type Reply = Option<ReplicaState>;
}

impl RecoverReplica {
    /// Returns `None` if this broker runs no replica of `group`, or one that lacks messages.
    pub(crate) async fn execute(
        self,
        node: &Node,
        group: GroupId,
    ) -> Result<Option<ReplicaState>, MessageError> {
        let handle = node.directory().groups.get(&group).cloned();
        let handle = handle.ok_or(LogError::NoLocalReplica)?;
        with_handle!(handle, |handle| self.run(node, &handle.route).await)
    }

    async fn run<M: HostedMachine>(
        self,
        node: &Node,
        route: &GroupRoute<M>,
    ) -> Result<Option<ReplicaState>, MessageError> {
        let placement = route.placement();
        // A replica that is about to start must not be mistaken for a lost one.
        if route.is_start_pending() || (!route.is_here() && placement.duty(node.id()).is_some()) {
            return Err(LogError::NoLocalReplica.into());
        }
        let Some(group) = route.group().filter(|group| !group.is_filling()) else {
            return Ok(None);
        };
        if self == Self::Force {
            // An empty replica does not know the terms of the lost ones, which ack ids contain.
            // Every recovery advances the placement's generation, so that is an upper bound.
            let is_empty = !node.groups.has(route.id);
            let min_generation = if is_empty { placement.generation } else { 0 };
            let skip_ids = SkipIds::payload(node.now_ms(), node.time.wall_ms());
            group
                .force_sole_voter_with(min_generation, skip_ids)
                .await
                .map_err(|_| LogError::Stopped)?;
            while group.barrier().await.is_err() {
                group.status().await.map_err(|_| LogError::Stopped)?;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        let status = group.status().await.map_err(|_| LogError::Stopped)?;
        let log = node.groups.wal().group(route.id);
        let (last_term, last_index) = log.map(|log| (log.last_term, log.last)).unwrap_or_default();
        let membership = Membership::clone(&status.membership);
        Ok(Some(ReplicaState { last_term, last_index, membership }))
    }
}
