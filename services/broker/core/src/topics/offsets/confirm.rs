//! Confirms with one request per broker that many local leaders are up to date.
//!
//! A read barrier costs a round of heartbeats for each partition. Here, every other replica reports its
//! term and its applied index instead. If none is ahead of the local leader, no other leader was elected,
//! and the local one has applied every write that any replica had acknowledged. A partition for which
//! this fails, for example because a broker is down, still gets its own barrier.

use std::collections::BTreeMap;
use std::time::Duration;

use consensus::{GroupId, Index, NodeId, Term};
use erased::join_all;
use messaging::catalog::CATALOG;
use raft_node::Group;
use serde::{Deserialize, Serialize};

use crate::directory::{PartitionHandle, RouteTarget};
use crate::node::Node;
use crate::route::{OpKind, PeerRequest, Router};
use crate::storage::state_machine::PartitionMachine;

/// The number of partitions from which the requests cost less than the barriers.
const MIN_PARTITIONS: usize = 16;
/// The longest wait for a broker. The barriers need only a majority, so they are faster if it stalls.
const TIMEOUT: Duration = Duration::from_millis(250);

/// The progress of a replica.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaState {
    term: Term,
    applied: Index,
}

impl ReplicaState {
    fn of(group: &Group<PartitionMachine>) -> Self {
        let term = group.leadership().borrow().term;
        let applied = *group.applied().borrow();
        Self { term, applied }
    }
}

/// Requests the states of a broker's replicas of these partitions.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReplicaStatesQuery {
    groups: Vec<GroupId>,
}

impl PeerRequest for ReplicaStatesQuery {
    const KIND: OpKind = OpKind::ReplicaStates;
    const IDEMPOTENT: bool = true;
    /// `None` for a partition without a running replica.
    type Reply = Vec<Option<ReplicaState>>;
}

impl ReplicaStatesQuery {
    pub(crate) fn execute(&self, node: &Node) -> Vec<Option<ReplicaState>> {
        let directory = node.directory();
        let state = |id: &GroupId| {
            let group = directory.partition_in(*id)?.route.group()?;
            Some(ReplicaState::of(&group))
        };
        self.groups.iter().map(state).collect()
    }
}

/// A partition that this broker leads.
struct Candidate {
    group: Group<PartitionMachine>,
    term: Term,
}

/// The query for one broker, with the position of each of its partitions among the candidates.
#[derive(Default)]
struct Survey {
    query: ReplicaStatesQuery,
    positions: Vec<usize>,
}

/// Returns the local replica of each partition for which this broker is the confirmed leader.
pub(super) async fn confirmed_replicas(
    router: &Router,
    partitions: Vec<&PartitionHandle>,
) -> Vec<Option<Group<PartitionMachine>>> {
    if partitions.len() < MIN_PARTITIONS {
        return Vec::new();
    }
    let me = router.node.id();
    let mut surveys: BTreeMap<NodeId, Survey> = BTreeMap::new();
    let mut candidates = Vec::with_capacity(partitions.len());
    for (position, partition) in partitions.into_iter().enumerate() {
        let placement = partition.route.placement();
        let Ok(RouteTarget::Leader { group, led }) = partition.route.resolve() else {
            candidates.push(None);
            continue;
        };
        // The placement lists all members only while no replica moves.
        if placement.move_.is_some() || (placement.replicas.len() == 1 && !led.is_alone) {
            candidates.push(None);
            continue;
        }
        for node in placement.nodes().filter(|node| *node != me) {
            let survey = surveys.entry(node).or_default();
            survey.query.groups.push(partition.id());
            survey.positions.push(position);
        }
        candidates.push(Some(Candidate { group, term: led.term }));
    }

    let mut calls = Vec::with_capacity(surveys.len());
    for (node, survey) in &surveys {
        calls.push(states_on(router, *node, &survey.query));
    }
    for (survey, states) in surveys.values().zip(join_all(calls).await) {
        for (number, position) in survey.positions.iter().enumerate() {
            let state = states.get(number).copied().flatten();
            candidates[*position].take_if(|candidate| !candidate.is_current_with(state));
        }
    }
    candidates.into_iter().map(|candidate| Some(candidate?.group)).collect()
}

impl Candidate {
    fn is_current_with(&self, other: Option<ReplicaState>) -> bool {
        let own = ReplicaState::of(&self.group);
        other.is_some_and(|other| other.term == self.term && other.applied <= own.applied)
    }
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
    match tokio::time::timeout(TIMEOUT, Box::pin(router.call(node, CATALOG, query))).await {
        Ok(Ok(states)) => states,
        Ok(Err(error)) => {
            tracing::debug!(%node, %error, "cannot read the states of a broker's replicas");
            Vec::new()
        }
        Err(_elapsed) => Vec::new(),
    }
}
