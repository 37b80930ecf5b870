//! The part of a forced recovery that runs on the broker that hosts a replica.

use std::time::Duration;

use consensus::{GroupId, Index, Membership, Term};
use messaging::skip::SkipIds;
use raft_node::Group;
use serde::{Deserialize, Serialize};

use crate::directory::{GroupRoute, with_handle};
use crate::error::{LogError, MessageError};
use crate::node::Node;
use crate::replicas::is_complete;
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

/// The condition of a broker's replica of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ReplicaCondition {
    /// It runs and has all of its messages.
    Intact,
    /// It runs and votes, but cannot lead, because its log lacks messages.
    Incomplete,
    /// It is still copying messages from another replica, or the broker has none.
    CatchingUp,
    /// It runs, but has not caught up to entries that it once acknowledged and then lost. It votes
    /// only for a replica that has them.
    Behind,
    /// It is stopped, because its log or snapshot is unusable.
    Corrupt,
}

/// The reply to a [`RecoverReplica`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaReport {
    /// `None` if the replica is catching up or corrupt.
    pub(super) state: Option<ReplicaState>,
    /// `None` from a broker that runs 0.2.0 or older.
    #[serde(deserialize_with = "crate::route::wire::default_if_absent")]
    pub(super) condition: Option<ReplicaCondition>,
}

impl ReplicaReport {
    fn unusable(condition: ReplicaCondition) -> Self {
        Self { state: None, condition: Some(condition) }
    }
}

impl PeerRequest for RecoverReplica {
    const KIND: OpKind = OpKind::RecoverReplica;
    const IDEMPOTENT: bool = false;
    type Reply = ReplicaReport;
}

impl RecoverReplica {
    /// Executes the request on this broker's replica of `group`. A replica that is catching up or
    /// corrupt is not forced.
    pub(crate) async fn execute(
        self,
        node: &Node,
        group: GroupId,
    ) -> Result<ReplicaReport, MessageError> {
        let handle = node.directory().groups.get(&group).cloned();
        let handle = handle.ok_or(LogError::NoLocalReplica)?;
        with_handle!(handle, |handle| self.run(node, &handle.route).await)
    }

    async fn run<M: HostedMachine>(
        self,
        node: &Node,
        route: &GroupRoute<M>,
    ) -> Result<ReplicaReport, MessageError> {
        let placement = route.placement();
        // A replica that is about to start must not be mistaken for a lost one.
        if route.is_start_pending()
            || (!route.is_here() && placement.start_mode(node.id()).is_some())
        {
            return Err(LogError::NoLocalReplica.into());
        }
        if route.is_corrupt() {
            return Ok(ReplicaReport::unusable(ReplicaCondition::Corrupt));
        }
        let Some(group) = route.group().filter(|group| !group.is_filling()) else {
            return Ok(ReplicaReport::unusable(ReplicaCondition::CatchingUp));
        };
        if self == Self::Force {
            force(node, &group, placement.generation).await?;
        }
        let status = group.status().await.map_err(|_| LogError::Stopped)?;
        let log = node.groups.wal().group(route.id);
        let forgotten = log.as_ref().map(|log| log.hard_state.forgotten).unwrap_or_default();
        let (last_term, last_index) = log.map(|log| (log.last_term, log.last)).unwrap_or_default();
        // The completeness check blocks the apply task, so only a reported replica gets it.
        let is_reported = placement.replica(node.id()).is_some_and(|replica| replica.damaged);
        let condition = if is_reported && !is_complete(&group).await? {
            ReplicaCondition::Incomplete
        } else if (last_term, last_index) < forgotten {
            ReplicaCondition::Behind
        } else {
            ReplicaCondition::Intact
        };
        let membership = Membership::clone(&status.membership);
        let state = ReplicaState { last_term, last_index, membership };
        Ok(ReplicaReport { state: Some(state), condition: Some(condition) })
    }
}

/// Makes the local replica the only member of `group`, and waits until it leads.
async fn force<M: HostedMachine>(
    node: &Node,
    group: &Group<M>,
    placement_generation: u64,
) -> Result<(), LogError> {
    // An empty replica does not know the terms of the lost ones, which ack ids contain. Every
    // recovery advances the placement's generation, so that is an upper bound.
    let is_empty = !node.groups.has(group.id());
    let min_generation = if is_empty { placement_generation } else { 0 };
    let skip_ids = SkipIds::payload(node.now_ms(), node.time.wall_ms());
    group.force_sole_voter_with(min_generation, skip_ids).await.map_err(|_| LogError::Stopped)?;
    while group.barrier().await.is_err() {
        group.status().await.map_err(|_| LogError::Stopped)?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::wire;

    /// The reply of 0.1.0 and 0.2.0.
    type ReleasedReply = Result<Option<ReplicaState>, MessageError>;
    type Reply = Result<ReplicaReport, MessageError>;

    #[test]
    fn report_is_compatible_with_released_reply_in_both_directions() {
        let released: ReleasedReply = Ok(None);
        let report = wire::decode::<Reply>(&wire::encode_reply(&released).into_contiguous())
            .unwrap()
            .unwrap();
        assert!(report.state.is_none());
        assert_eq!(report.condition, None);

        let membership = Membership::default();
        let state = ReplicaState { last_term: Term(2), last_index: Index(9), membership };
        let condition = Some(ReplicaCondition::Intact);
        let current: Reply = Ok(ReplicaReport { state: Some(state), condition });
        let decoded =
            wire::decode::<ReleasedReply>(&wire::encode_reply(&current).into_contiguous()).unwrap();
        assert_eq!(decoded.unwrap().unwrap().last_index, Index(9));
    }
}
