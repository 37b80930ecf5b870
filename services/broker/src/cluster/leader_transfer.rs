//! Leadership transfer at an operator's request.
//!
//! The current leader validates the target, because it knows the progress of every replica. It
//! starts no transfer that would leave the group without a leader for long.

use std::marker::PhantomData;
use std::time::Duration;

use consensus::{GroupId, Index, NodeId, RoleName, Status, Term};
use futures_util::{StreamExt as _, stream};
use messaging::catalog::CatalogCommand;
use serde::{Deserialize, Serialize};

use super::ClusterAdmin;
use crate::directory::{AnyGroup, PartitionHandle, QueueHandle, StreamsHandle};
use crate::error::{AdminError, LogError, MessageError};
use crate::replicas::{CompletenessQuery, HostedGroup};
use crate::route::{Op, OpContext, OpKind, RunsOn};

/// A copy that lacks more entries than this is not waited for: nothing is written meanwhile.
const MAX_LAG: u64 = 1_000;
/// How long the successor may take.
const PATIENCE: Duration = Duration::from_secs(5);
/// Groups that are handed over at a time.
const HANDING: usize = 16;

/// Who leads now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NewLeader {
    pub(crate) leader: NodeId,
    pub(crate) term: Term,
    /// Another led before.
    pub(crate) is_new: bool,
}

/// Why a group is led by whom it was led before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub(crate) enum TransferError {
    #[error("the target broker hosts no replica; GET /v1/cluster/groups lists the replicas")]
    NoCopy,
    #[error("the target replica is not a voter yet; retry after the replica reassignment")]
    NotVoter,
    #[error("the target broker does not respond to the leader")]
    Silent,
    #[error("the target replica lags by {entries} entries; retry when it has caught up")]
    Behind { entries: u64 },
    #[error("the target replica does not have all messages yet; retry when it has caught up")]
    Incomplete,
    #[error("the target broker did not become leader in time; check the current leader and retry")]
    NotTaken,
    #[error("no other replica is eligible to lead")]
    Nobody,
}

/// What was done for all groups that one broker led.
#[derive(Debug, Default)]
pub(crate) struct TransferSummary {
    pub(crate) moved: u64,
    pub(crate) stayed: Vec<(GroupId, String)>,
}

impl ClusterAdmin {
    /// Lets this broker lead the group, and prefers it from now on.
    pub(crate) async fn transfer(
        &self,
        home: &AnyGroup,
        to: NodeId,
    ) -> Result<Result<NewLeader, TransferError>, AdminError> {
        let handed = self.hand_over(home, None, Some(to)).await?;
        if handed.is_ok() {
            let moves = vec![(home.id(), to)];
            let prefer = self.node.payload(&CatalogCommand::SetPreferred { moves });
            self.node.catalog.propose_freeing(prefer).await?.reply?;
        }
        Ok(handed)
    }

    /// Lets others lead what `from` leads: `to`, where it has a copy, or whoever has most.
    pub(crate) async fn transfer_all(&self, from: NodeId, to: Option<NodeId>) -> TransferSummary {
        let directory = self.node.directory();
        let mut homes: Vec<AnyGroup> = directory.groups.values().cloned().collect();
        homes.retain(|home| home.is_on(from));
        let handing = homes
            .into_iter()
            .map(|home| async move { (self.hand_over(&home, Some(from), to).await, home) });
        let mut handing = stream::iter(handing).buffer_unordered(HANDING);
        let mut all = TransferSummary::default();
        while let Some((handed, home)) = handing.next().await {
            let group = home.id();
            match handed {
                Ok(Ok(handed)) => all.moved += u64::from(handed.is_new),
                Ok(Err(stays)) => all.stayed.push((group, format!("{}: {stays}", home.title()))),
                Err(error) => all.stayed.push((group, error.to_string())),
            }
        }
        all.stayed.sort_unstable();
        all
    }

    async fn hand_over(
        &self,
        home: &AnyGroup,
        from: Option<NodeId>,
        to: Option<NodeId>,
    ) -> Result<Result<NewLeader, TransferError>, MessageError> {
        match home {
            AnyGroup::Queue(queue) => {
                self.router.run(queue, TransferLeadership::new(from, to)).await
            }
            AnyGroup::Partition(partition) => {
                self.router.run(partition, TransferLeadership::new(from, to)).await
            }
            AnyGroup::Streams(streams) => {
                self.router.run(streams, TransferLeadership::new(from, to)).await
            }
        }
    }
}

/// Asks the leader of a group to let another lead.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct TransferLeadership<H> {
    /// Only if this one leads.
    from: Option<NodeId>,
    /// None: whoever has most.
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

/// What can be handed over.
pub(crate) trait Transferable: HostedGroup {
    const HAND_OVER: OpKind;
}

impl Transferable for QueueHandle {
    const HAND_OVER: OpKind = OpKind::HandOverQueue;
}

impl Transferable for PartitionHandle {
    const HAND_OVER: OpKind = OpKind::HandOverPartition;
}

impl Transferable for StreamsHandle {
    const HAND_OVER: OpKind = OpKind::HandOverStreams;
}

impl<H: Transferable> Op for TransferLeadership<H> {
    const KIND: OpKind = H::HAND_OVER;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    type On = H;
    type Reply = Result<NewLeader, TransferError>;

    async fn run(self, at: OpContext<H>) -> Result<Result<NewLeader, TransferError>, MessageError> {
        let (me, term) = (at.node().id(), at.term()?);
        if self.from.is_some_and(|from| from != me) || self.to == Some(me) {
            return Ok(Ok(NewLeader { leader: me, term, is_new: false }));
        }
        let status = at.group.status().await.map_err(|_| LogError::Stopped)?;
        if status.role != RoleName::Leader || status.term != term {
            return Err(LogError::NoLeader { hint: status.leader }.into());
        }
        let to = match (self.to, best(&status)) {
            (Some(to), _) if at.handle.route().placement().planned().all(|node| node != to) => {
                return Ok(Err(TransferError::NoCopy));
            }
            (Some(to), _) | (None, Some(to)) => to,
            (None, None) => return Ok(Err(TransferError::Nobody)),
        };
        if let Err(stays) = fits(&status, to) {
            return Ok(Err(stays));
        }
        let whole = CompletenessQuery::<H>::default();
        match at.router.call(to, at.group.id(), &whole).await {
            Ok(true) => {}
            Ok(false) => return Ok(Err(TransferError::Incomplete)),
            Err(error) => {
                let title = at.handle.route().title();
                tracing::warn!(title, %error, "cannot reach the target of a leadership transfer");
                return Ok(Err(TransferError::Silent));
            }
        }
        if at.group.transfer(to).await.map_err(|_| LogError::Stopped)?.is_err() {
            return Ok(Err(TransferError::Silent));
        }
        let mut leadership = at.group.leadership();
        let taken = leadership.wait_for(|now| term < now.term && now.leader.is_some());
        let taken = tokio::time::timeout(PATIENCE, taken).await;
        Ok(match taken.ok().and_then(Result::ok).map(|now| *now) {
            Some(now) if now.leader == Some(to) => {
                Ok(NewLeader { leader: to, term: now.term, is_new: true })
            }
            _ => Err(TransferError::NotTaken),
        })
    }
}

/// Whether this member would lead at once.
fn fits(status: &Status, to: NodeId) -> Result<(), TransferError> {
    if !status.membership.voters.contains(&to) {
        return Err(TransferError::NotVoter);
    }
    let peer = status.peers.iter().find(|peer| peer.node == to && peer.reachable);
    let Index(matched) = peer.ok_or(TransferError::Silent)?.matched;
    match status.last.0.saturating_sub(matched) {
        entries if entries > MAX_LAG => Err(TransferError::Behind { entries }),
        _ => Ok(()),
    }
}

/// The other voter that has most.
fn best(status: &Status) -> Option<NodeId> {
    let fitting = status.peers.iter().filter(|peer| fits(status, peer.node).is_ok());
    fitting.max_by_key(|peer| peer.matched).map(|peer| peer.node)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use consensus::{Membership, PeerStatus};

    use super::*;

    /// Led by 1, with 2,000 entries; what the others have, and whether they are heard.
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
    fn only_a_voter_that_answers_and_is_close_behind_takes_over() {
        let status = status(&[(2, 1_000, true), (3, 999, true), (4, 2_000, true)]);
        assert_eq!(fits(&status, NodeId(2)), Ok(()));
        assert_eq!(fits(&status, NodeId(3)), Err(TransferError::Behind { entries: 1_001 }));
        assert_eq!(fits(&status, NodeId(4)), Err(TransferError::NotVoter));
        assert_eq!(best(&status), Some(NodeId(2)));
    }

    #[test]
    fn one_that_is_silent_is_not_chosen() {
        let status = status(&[(2, 2_000, false), (3, 1_500, true)]);
        assert_eq!(fits(&status, NodeId(2)), Err(TransferError::Silent));
        assert_eq!(best(&status), Some(NodeId(3)));
    }

    #[test]
    fn where_nobody_fits_nobody_is_chosen() {
        assert_eq!(best(&status(&[(2, 2_000, false), (3, 10, true)])), None);
    }
}
