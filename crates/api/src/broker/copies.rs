//! The progress of replica copies in `/v1/cluster` and `/v1/cluster/groups`, and the copy limit.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Broker, Cluster, GroupView};
use crate::copy_progress::{CopyProgress, CopyStatus};

/// Highest copy limit, in MiB/s. The lowest is 1.
pub const MAX_COPY_MIB_PER_SECOND: u64 = 100_000;

/// The identity and the state of the cluster, as seen by the broker that responds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterResponse)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// Identity of the cluster, as a decimal string. It is the same on all brokers and changes with
    /// a restore. Absent until the responding broker has learned it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// Name of the catalog leader. Absent while the catalog has no leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// Catalog revision. It increases with every change.
    pub revision: u64,
    /// Number of Raft groups: one per partition, queue and stream group.
    pub groups: u64,
    /// Number of groups with a replica reassignment in progress.
    pub moving: u64,
    /// Estimate of the reassignments that have yet to start. Absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<u64>,
    /// Reassignments that finish per second, averaged over 10 s. Absent if that is less than 1, or if
    /// none is left.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moves_per_second: Option<u64>,
    /// Number of replicas that are waiting to be removed.
    pub leaving: u64,
    /// The copy limit of the responding broker, in MiB/s. Present during a reassignment or a copy,
    /// and while `PUT /v1/cluster/copy-limit` overrides `cluster.move_mib_per_second`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub move_mib_per_second: Option<u64>,
    /// The brokers, ordered by id.
    pub brokers: Vec<BrokerStatus>,
}

impl ClusterStatus {
    /// Creates the status of a cluster without copies.
    #[must_use]
    pub fn new(cluster_id: Option<String>, cluster: Cluster) -> Self {
        let Cluster { leader, revision, groups, moving, leaving, move_mib_per_second, brokers } =
            cluster;
        let without_copies =
            |broker| BrokerStatus { broker, incoming: None, outgoing: None, drain_blocked: None };
        let brokers = brokers.into_iter().map(without_copies).collect();
        Self {
            cluster_id,
            leader,
            revision,
            groups,
            moving,
            waiting: None,
            moves_per_second: None,
            leaving,
            move_mib_per_second,
            brokers,
        }
    }
}

/// One broker of the cluster, with the progress of its copies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct BrokerStatus {
    /// The identity, state and load of the broker.
    #[serde(flatten)]
    pub broker: Broker,
    /// The replicas that the broker is receiving or catching up on, including those that have not
    /// started to move. Absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incoming: Option<ReplicaCopies>,
    /// The replicas that are moving to other brokers, including those that have not started to move.
    /// Absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outgoing: Option<ReplicaCopies>,
    /// The reason why the broker's drain cannot finish until the cluster changes, with its remedy.
    /// Absent if the broker is not draining, or if all of its replicas can move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain_blocked: Option<String>,
}

/// The combined progress of several replica copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ReplicaCopies {
    /// Number of replicas.
    pub replicas: u64,
    /// Number of these replicas that have not started to move. Absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<u64>,
    /// The bytes and the remaining time of all of them.
    #[serde(flatten)]
    pub progress: CopyProgress,
}

impl ReplicaCopies {
    /// Adds up the copies of several replicas. Returns `None` if there are none.
    #[must_use]
    pub fn total(copies: &[CopyProgress]) -> Option<Self> {
        let progress = CopyProgress::total(copies.iter().copied());
        (!copies.is_empty()).then_some(Self {
            replicas: copies.len() as u64,
            waiting: None,
            progress,
        })
    }
}

/// The placement of partitions, queues and stream groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Groups)]
#[non_exhaustive]
pub struct GroupStatusList {
    /// The Raft groups, ordered by id.
    pub groups: Vec<GroupStatus>,
}

impl From<Vec<GroupStatus>> for GroupStatusList {
    fn from(groups: Vec<GroupStatus>) -> Self {
        Self { groups }
    }
}

/// The placement of one Raft group, with the progress of its incomplete replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct GroupStatus {
    /// The leader and the replicas.
    #[serde(flatten)]
    pub placement: GroupView,
    /// One entry for each replica that is being copied; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub copies: Vec<CopyStatus>,
}

impl GroupStatus {
    /// Creates the status of a group.
    #[must_use]
    pub const fn new(placement: GroupView, copies: Vec<CopyStatus>) -> Self {
        Self { placement, copies }
    }
}

/// Request to set the copy limit of all brokers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"mib_per_second": 64}))]
#[non_exhaustive]
pub struct CopyLimitRequest {
    /// Bandwidth limit of each broker and direction, in MiB/s: 1 to 100000.
    pub mib_per_second: u64,
}

impl CopyLimitRequest {
    /// Creates a request.
    #[must_use]
    pub const fn new(mib_per_second: u64) -> Self {
        Self { mib_per_second }
    }
}

/// The bandwidth limit for replica copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct CopyLimitResponse {
    /// The limit that is in effect on the responding broker, in MiB/s.
    pub mib_per_second: u64,
    /// The setting `cluster.move_mib_per_second` of the responding broker.
    pub configured_mib_per_second: u64,
    /// True if a limit for the whole cluster overrides the setting of each broker.
    pub overridden: bool,
}

impl CopyLimitResponse {
    /// Describes a broker's setting and the cluster's override, both in MiB/s.
    #[must_use]
    pub fn new(configured_mib_per_second: u64, cluster_override: Option<u64>) -> Self {
        Self {
            mib_per_second: cluster_override.unwrap_or(configured_mib_per_second),
            configured_mib_per_second,
            overridden: cluster_override.is_some(),
        }
    }
}
