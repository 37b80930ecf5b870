//! The response of `POST /peer/v1/replicas`, in which a node describes its running replicas.

use std::collections::{BTreeMap, BTreeSet};

use consensus::{GroupId, Index, NodeId};
use serde::{Deserialize, Serialize};

/// The current state of one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct NodeReport {
    /// The reason why no group should rely on the node.
    pub(crate) impairment: Option<String>,
    /// The peers with which the node does not exchange heartbeats.
    pub(crate) unreachable: BTreeSet<NodeId>,
    /// The longest heartbeat round trip to a peer that is up.
    #[serde(skip)]
    pub(crate) max_round_trip_ms: Option<u64>,
    pub(crate) replicas: BTreeMap<GroupId, ReplicaReport>,
}

/// The current state of one replica.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReplicaReport {
    pub(crate) leader: Option<NodeId>,
    pub(crate) commit: Index,
    /// Entries up to here are durable and applied. It does not advance during a backfill.
    pub(crate) applied: Index,
    /// The voters, and the outgoing voters of a joint configuration.
    pub(crate) voter_sets: Vec<Vec<NodeId>>,
    /// On the leader, the lowest match index of the other voters.
    #[serde(skip)]
    pub(crate) min_matched: Option<Index>,
}

impl ReplicaReport {
    /// Iterates over the voters. One that is in both sets appears twice.
    pub(crate) fn voters(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.voter_sets.iter().flatten().copied()
    }
}
