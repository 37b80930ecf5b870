//! Confirms with one request per broker that many local leaders are up to date.
//!
//! A read barrier costs a round of Raft messages for each group. This module applies the same rule
//! (ReadIndex) to many groups together. Each leader notes its commit index, and the other voters then
//! report their terms. If a quorum still has the leader's term, no later leader has committed anything.
//! The leader is up to date if it has also applied that index.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use consensus::{GroupId, Index, Membership, NodeId, Term};
use erased::join_all;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use messaging::catalog::CATALOG;
use raft_node::{Group, StateMachine};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{GroupHandle, OpContext, OpKind, PeerRequest, Router};
use crate::directory::{RouteTarget, with_handle};
use crate::node::Node;

/// The longest wait for a broker. The terms of the other brokers may still form a quorum.
pub(super) const SURVEY_TIMEOUT: Duration = Duration::from_millis(250);
/// Maximum number of local replicas that are read concurrently. It leaves the inbox of the Raft driver
/// to the proposals.
const CONCURRENCY: usize = 64;

/// The progress of a replica.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaState {
    term: Term,
    /// Only 0.3.0 reads this field.
    applied: Index,
}

impl ReplicaState {
    fn of<M: StateMachine>(group: &Group<M>) -> Self {
        let applied = *group.applied().borrow();
        Self { term: group.term(), applied }
    }
}

/// Requests the states of a broker's replicas of these groups.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReplicaStatesQuery {
    groups: Vec<GroupId>,
}

impl PeerRequest for ReplicaStatesQuery {
    const KIND: OpKind = OpKind::ReplicaStates;
    const IDEMPOTENT: bool = true;
    /// `None` for a group without a running replica. 0.3.0 reports only partitions.
    type Reply = Vec<Option<ReplicaState>>;
}

impl ReplicaStatesQuery {
    pub(crate) fn execute(&self, node: &Node) -> Vec<Option<ReplicaState>> {
        let directory = node.directory();
        let state = |id: &GroupId| -> Option<ReplicaState> {
            let group = directory.groups.get(id)?;
            with_handle!(group, |handle| Some(ReplicaState::of(&handle.route.group()?)))
        };
        self.groups.iter().map(state).collect()
    }
}

/// The state of a local leader before the other voters are queried.
struct LeaderClaim {
    group: GroupId,
    term: Term,
    commit: Index,
    membership: Arc<Membership>,
}

impl LeaderClaim {
    fn holds(&self, me: NodeId, applied: Index, terms: &ReportedTerms) -> bool {
        let agrees =
            |voter: NodeId| voter == me || terms.get(&(voter, self.group)) == Some(&self.term);
        applied >= self.commit && self.membership.reached(|voter| u64::from(agrees(voter))) == 1
    }
}

/// The term of each replica on another broker.
type ReportedTerms = BTreeMap<(NodeId, GroupId), Term>;

/// Returns a context for each group of which this broker is the confirmed leader. A read in it needs no
/// further barrier. The function waits for no single group, so one that is down delays no other.
pub(crate) fn confirmed_leaders<H: GroupHandle>(
    router: &Arc<Router>,
    handles: Vec<Option<Arc<H>>>,
) -> BoxFuture<'_, Vec<Option<OpContext<H>>>> {
    let count = handles.len();
    let reads = handles.into_iter().map(|handle| read_claim(router, handle).boxed()).collect();
    let reads = timeout(router.election_timeout, in_order(reads));
    Box::pin(async move {
        let mut leaders = reads.await.unwrap_or_default();
        leaders.resize_with(count, || None);
        let me = router.node.id();
        let mut queries: BTreeMap<NodeId, ReplicaStatesQuery> = BTreeMap::new();
        for (_, claim) in leaders.iter().flatten() {
            for node in claim.membership.members() {
                if node != me && claim.membership.is_voter(node) {
                    queries.entry(node).or_default().groups.push(claim.group);
                }
            }
        }
        let terms = survey(router, queries).await;
        let confirm = |leader: Option<(OpContext<H>, LeaderClaim)>| {
            let (mut ctx, claim) = leader?;
            let applied = *ctx.group.applied().borrow();
            ctx.is_confirmed = claim.holds(me, applied, &terms);
            ctx.is_confirmed.then_some(ctx)
        };
        leaders.into_iter().map(confirm).collect()
    })
}

/// A route reports a leader only after it has committed an entry of its term. Its commit index therefore
/// covers the earlier terms.
async fn read_claim<H: GroupHandle>(
    router: &Arc<Router>,
    handle: Option<Arc<H>>,
) -> Option<(OpContext<H>, LeaderClaim)> {
    let handle = handle?;
    let Ok(RouteTarget::Leader { group, led }) = handle.route().resolve() else { return None };
    let status = group.status().await.ok()?;
    if status.term != led.term || status.leader != Some(router.node.id()) {
        return None;
    }
    let claim = LeaderClaim {
        group: group.id(),
        term: status.term,
        commit: status.commit,
        membership: status.membership,
    };
    Some((OpContext::new(router, &handle, group, Some(led), ()), claim))
}

/// Runs reads of local replicas concurrently, and returns their results in order.
pub(super) fn in_order<'a, T: Send + 'a>(reads: Vec<BoxFuture<'a, T>>) -> BoxFuture<'a, Vec<T>> {
    Box::pin(stream::iter(reads).buffered(CONCURRENCY).collect())
}

async fn survey(router: &Router, queries: BTreeMap<NodeId, ReplicaStatesQuery>) -> ReportedTerms {
    let mut calls = Vec::with_capacity(queries.len());
    for (node, query) in &queries {
        calls.push(states_on(router, *node, query));
    }
    let replies = join_all(calls).await;
    let mut terms = ReportedTerms::new();
    for ((node, query), states) in queries.iter().zip(replies) {
        for (group, state) in query.groups.iter().zip(states) {
            if let Some(state) = state {
                terms.insert((*node, *group), state.term);
            }
        }
    }
    terms
}

/// Returns no states if the broker does not respond in time.
async fn states_on(
    router: &Router,
    node: NodeId,
    query: &ReplicaStatesQuery,
) -> Vec<Option<ReplicaState>> {
    if router.peers.is_unresponsive(node) {
        return Vec::new();
    }
    match timeout(SURVEY_TIMEOUT, Box::pin(router.call(node, CATALOG, query))).await {
        Ok(Ok(states)) => states,
        Ok(Err(error)) => {
            tracing::debug!(%node, %error, "cannot read the states of a broker's replicas");
            Vec::new()
        }
        Err(_elapsed) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    /// Node 1 leads the voters 1, 2 and 3 in term 5, and has committed index 9.
    fn holds(outgoing: &[u64], applied: u64, terms: &[(u64, u64)]) -> bool {
        let group = GroupId(7);
        let mut membership = Membership::of([1, 2, 3].map(|node| (NodeId(node), Bytes::new())));
        membership.outgoing = outgoing.iter().copied().map(NodeId).collect();
        let membership = Arc::new(membership);
        let claim = LeaderClaim { group, term: Term(5), commit: Index(9), membership };
        let terms: ReportedTerms =
            terms.iter().map(|(node, term)| ((NodeId(*node), group), Term(*term))).collect();
        claim.holds(NodeId(1), Index(applied), &terms)
    }

    #[test]
    fn claim_needs_quorum_in_same_term_and_applied_commit_index() {
        assert!(holds(&[], 9, &[(2, 5)]));
        assert!(!holds(&[], 8, &[(2, 5), (3, 5)]));
        assert!(!holds(&[], 9, &[]));
        assert!(!holds(&[], 9, &[(2, 6), (3, 0), (4, 5)]));
    }

    #[test]
    fn claim_in_joint_configuration_needs_both_quorums() {
        assert!(!holds(&[1, 3, 4], 9, &[(2, 5)]));
        assert!(holds(&[1, 3, 4], 9, &[(2, 5), (4, 5)]));
    }
}
