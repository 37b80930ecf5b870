//! Leadership transfer at an operator's request.
//!
//! The current leader validates the target, because it knows the progress of every replica. It
//! starts no transfer that would leave the group without a leader for long.

use std::marker::PhantomData;
use std::time::Duration;

use consensus::{GroupId, Index, NodeId, RoleName, Status, Term};
use erased::boxed;
use futures_util::{StreamExt as _, stream};
use messaging::catalog::CatalogCommand;
use serde::{Deserialize, Serialize};

use super::{ClusterAdmin, handover};
use crate::directory::{AnyGroup, with_handle};
use crate::error::{AdminError, LogError, MessageError, NotFound};
use crate::replicas::{CompletenessQuery, HostedGroup};
use crate::route::{Op, OpContext, OpKind, RunsOn};

/// Maximum lag of the target, in entries. The group accepts no writes while the target catches up.
const MAX_LAG: u64 = 1_000;
/// Maximum time for the target to become leader.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
const CONCURRENCY: usize = 16;

/// The leader of a group after a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewLeader {
    pub(crate) leader: NodeId,
    pub term: Term,
    /// False if this broker was already the leader.
    pub is_new: bool,
}

/// The reason that leadership did not move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum TransferError {
    #[error("the target broker hosts no replica; GET /v1/cluster/groups lists the replicas")]
    NoReplica,
    #[error("the target replica is not a voter yet; retry after the replica reassignment")]
    NotVoter,
    #[error("the target broker does not respond to the leader")]
    Unresponsive,
    #[error("the target replica lags by {entries} entries; retry when it has caught up")]
    Behind { entries: u64 },
    #[error("the target replica does not have all messages yet; retry when it has caught up")]
    Incomplete,
    #[error("the target broker did not become leader in time; check the current leader and retry")]
    NotElected,
    #[error("no other replica is eligible to lead")]
    NoEligibleReplica,
}

/// The result of transferring all groups that one broker led.
#[derive(Debug, Default)]
pub struct TransferSummary {
    pub moved: u64,
    pub stayed: Vec<(GroupId, String)>,
}

impl ClusterAdmin {
    /// Transfers leadership of a group to `to`, and makes that broker its preferred leader.
    #[boxed]
    pub async fn transfer(
        &self,
        handle: &AnyGroup,
        to: NodeId,
    ) -> Result<Result<NewLeader, TransferError>, AdminError> {
        let result = self.transfer_group(handle, None, Some(to)).await?;
        if result.is_ok() {
            let moves = vec![(handle.id(), to)];
            self.node.manage(&CatalogCommand::SetPreferred { moves }).await?;
        }
        Ok(result)
    }

    /// Transfers leadership of every group that `from` leads: to `to`, or by default to the most
    /// up-to-date voter. The summary omits the groups that are deleted meanwhile.
    #[boxed]
    pub async fn transfer_all(&self, from: NodeId, to: Option<NodeId>) -> TransferSummary {
        let directory = self.node.directory();
        let mut groups: Vec<AnyGroup> = directory.groups.values().cloned().collect();
        groups.retain(|handle| handle.is_on(from));
        let transfers = groups.into_iter().map(|handle| async move {
            (self.transfer_group(&handle, Some(from), to).await, handle)
        });
        let mut transfers = stream::iter(transfers).buffer_unordered(CONCURRENCY);
        let mut summary = TransferSummary::default();
        while let Some((result, handle)) = transfers.next().await {
            let id = handle.id();
            match result {
                Ok(Ok(result)) => summary.moved += u64::from(result.is_new),
                Ok(Err(reason)) => {
                    summary.stayed.push((id, format!("{}: {reason}", handle.title())))
                }
                Err(MessageError::NotFound(NotFound::Topic(_) | NotFound::Queue(_))) => {}
                Err(error) => summary.stayed.push((id, error.to_string())),
            }
        }
        let current = self.node.directory();
        summary.stayed.retain(|(id, _)| current.groups.contains_key(id));
        summary.stayed.sort_unstable();
        summary
    }

    #[boxed]
    async fn transfer_group(
        &self,
        handle: &AnyGroup,
        from: Option<NodeId>,
        to: Option<NodeId>,
    ) -> Result<Result<NewLeader, TransferError>, MessageError> {
        let router = &self.router;
        with_handle!(handle, |handle| router.run(handle, TransferLeadership::new(from, to)).await)
    }
}

/// Makes the leader of a group transfer its leadership.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct TransferLeadership<H> {
    /// If set, the transfer happens only if this broker is the leader.
    from: Option<NodeId>,
    /// `None` selects the most up-to-date voter.
    to: Option<NodeId>,
    #[serde(skip)]
    on: PhantomData<fn() -> H>,
}

impl<H> TransferLeadership<H> {
    fn new(from: Option<NodeId>, to: Option<NodeId>) -> Self {
        Self { from, to, on: PhantomData }
    }
}

impl<H> Clone for TransferLeadership<H> {
    fn clone(&self) -> Self {
        Self::new(self.from, self.to)
    }
}

impl<H: HostedGroup> Op for TransferLeadership<H> {
    const KIND: OpKind = H::TRANSFER_LEADERSHIP;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    type On = H;
    type Reply = Result<NewLeader, TransferError>;

    async fn run(self, ctx: OpContext<H>) -> Result<Self::Reply, MessageError> {
        let me = ctx.node().id();
        let term = ctx.term()?;
        if self.from.is_some_and(|from| from != me) || self.to == Some(me) {
            return Ok(Ok(NewLeader { leader: me, term, is_new: false }));
        }
        let status = ctx.group.status().await.map_err(|_| LogError::Stopped)?;
        if status.role != RoleName::Leader || status.term != term {
            return Err(LogError::NoLeader { hint: status.leader }.into());
        }
        let to = match (self.to, best_target(&status)) {
            (Some(to), _) if ctx.handle.route().placement().planned().all(|node| node != to) => {
                return Ok(Err(TransferError::NoReplica));
            }
            (Some(to), _) | (None, Some(to)) => to,
            (None, None) => return Ok(Err(TransferError::NoEligibleReplica)),
        };
        if let Err(reason) = check_target(&status, to) {
            return Ok(Err(reason));
        }
        let query = CompletenessQuery::<H>::default();
        match ctx.router.call(to, ctx.group.id(), &query).await {
            Ok(true) => {}
            Ok(false) => return Ok(Err(TransferError::Incomplete)),
            Err(error) => {
                let title = ctx.handle.route().title();
                tracing::warn!(title, %error, "cannot reach the target of a leadership transfer");
                return Ok(Err(TransferError::Unresponsive));
            }
        }
        let pause = handover::pause(ctx.handle.route(), &ctx.group).await;
        if ctx.group.transfer(to).await.map_err(|_| LogError::Stopped)?.is_err() {
            return Ok(Err(TransferError::Unresponsive));
        }
        let deadline = tokio::time::Instant::now() + TRANSFER_TIMEOUT;
        ctx.group.wait_for_successor(term).await;
        drop(pause);
        let mut leadership = ctx.group.leadership();
        let elected =
            leadership.wait_for(|current| current.term > term && current.leader.is_some());
        match tokio::time::timeout_at(deadline, elected).await {
            Ok(Ok(current)) if current.leader == Some(to) => {
                Ok(Ok(NewLeader { leader: to, term: current.term, is_new: true }))
            }
            _ => Ok(Err(TransferError::NotElected)),
        }
    }
}

/// Checks that `to` can become leader without delay.
fn check_target(status: &Status, to: NodeId) -> Result<(), TransferError> {
    if !status.membership.voters.contains(&to) {
        return Err(TransferError::NotVoter);
    }
    let peer = status.peers.iter().find(|peer| peer.node == to && peer.reachable);
    let Index(matched) = peer.ok_or(TransferError::Unresponsive)?.matched;
    match status.last.0.saturating_sub(matched) {
        entries if entries > MAX_LAG => Err(TransferError::Behind { entries }),
        _ => Ok(()),
    }
}

/// Returns the most up-to-date eligible voter.
pub(super) fn best_target(status: &Status) -> Option<NodeId> {
    let eligible = status.peers.iter().filter(|peer| check_target(status, peer.node).is_ok());
    eligible.max_by_key(|peer| peer.matched).map(|peer| peer.node)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use consensus::{Membership, PeerStatus};

    use super::*;

    /// Returns the status of leader 1 with 2,000 entries. `peers` has id, match index and
    /// reachability.
    fn status(peers: &[(u64, u64, bool)]) -> Status {
        let membership = Arc::new(Membership::of((1..=3).map(|node| (NodeId(node), Bytes::new()))));
        let peer = |&(node, matched, reachable): &(u64, u64, bool)| PeerStatus {
            node: NodeId(node),
            matched: Index(matched),
            reachable,
            snapshot: None,
        };
        Status {
            role: RoleName::Leader,
            term: Term(3),
            leader: Some(NodeId(1)),
            commit: Index(2_000),
            last: Index(2_000),
            durable: Index(2_000),
            base: Index(0),
            membership: membership.clone(),
            membership_index: Index(1),
            settled: (Index(1), membership),
            peers: peers.iter().map(peer).collect(),
            poisoned: false,
        }
    }

    #[test]
    fn target_must_be_reachable_voter_with_small_lag() {
        let status = status(&[(2, 1_000, true), (3, 999, true), (4, 2_000, true)]);
        assert_eq!(check_target(&status, NodeId(2)), Ok(()));
        assert_eq!(check_target(&status, NodeId(3)), Err(TransferError::Behind { entries: 1_001 }));
        assert_eq!(check_target(&status, NodeId(4)), Err(TransferError::NotVoter));
        assert_eq!(best_target(&status), Some(NodeId(2)));
    }

    #[test]
    fn unresponsive_voter_is_not_chosen() {
        let status = status(&[(2, 2_000, false), (3, 1_500, true)]);
        assert_eq!(check_target(&status, NodeId(2)), Err(TransferError::Unresponsive));
        assert_eq!(best_target(&status), Some(NodeId(3)));
    }

    #[test]
    fn no_eligible_voter_yields_no_target() {
        assert_eq!(best_target(&status(&[(2, 2_000, false), (3, 10, true)])), None);
    }
}
