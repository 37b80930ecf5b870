//! `/v1/cluster`: broker membership, replica placement, leadership transfer and recovery.

use serde::{Deserialize, Serialize};

/// The state of the cluster, as seen by the broker that responds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Cluster {
    /// Name of the catalog leader. Absent while the catalog has no leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// Catalog revision. It increases with every change.
    pub revision: u64,
    /// Number of Raft groups: one per partition, queue and stream group.
    pub groups: u64,
    /// Number of groups with a replica reassignment in progress.
    pub moving: u64,
    /// Number of replicas that are waiting to be removed.
    pub leaving: u64,
    /// Bandwidth limit of the responding broker for replica transfers, in MiB/s
    /// (`cluster.move_mib_per_second`). Present only during a reassignment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub move_mib_per_second: Option<u64>,
    /// The brokers, ordered by id.
    pub brokers: Vec<Broker>,
}

/// The identity and the state of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ClusterResponse {
    /// Identity of the cluster, as a decimal string. It is the same on all brokers and changes with
    /// a restore. Absent until the responding broker has learned it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// The state of the cluster.
    #[serde(flatten)]
    pub cluster: Cluster,
}

/// One broker of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Broker {
    /// Member id, as a decimal string.
    pub id: String,
    /// Broker name. Empty if the broker was added without a name and has not joined yet.
    pub name: String,
    /// URL at which clients reach the broker.
    pub client_url: String,
    /// URL at which other brokers reach the broker.
    pub peer_url: String,
    /// Failure domain, such as a rack or data center. Empty if none is configured.
    #[serde(default)]
    pub zone: String,
    /// True if the broker was added but has not joined yet.
    #[serde(default)]
    pub awaited: bool,
    /// True if the catalog leader has recently heard from the broker.
    pub up: bool,
    /// True if the broker is being drained: its replicas are moving to other brokers.
    pub draining: bool,
    /// True if the broker is a voter of the catalog group, false if it is a learner.
    pub votes: bool,
    /// Number of replicas that the broker hosts or is receiving.
    pub replicas: u32,
    /// Number of groups for which the broker is the preferred leader.
    pub preferred: u32,
    /// Number of log entries that the broker has not acknowledged, summed over the groups that the
    /// responding broker leads. Absent if it follows none of those groups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag_entries: Option<u64>,
}

/// Request to add a broker to the cluster. Start the broker afterwards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"name": "broker-4", "peer_url": "http://10.0.0.4:7071"}))]
pub struct BrokerAddRequest {
    /// Name of the new broker. If absent, the broker reports its name when it joins.
    #[serde(default)]
    pub name: Option<String>,
    /// URL at which other brokers will reach it: `http://host:port`.
    pub peer_url: String,
}

/// A broker that was added and can now be started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct BrokerAdded {
    /// Member id, as a decimal string.
    pub id: String,
    /// Command that starts the new broker. Adapt its addresses and directories.
    pub command: String,
}

/// The placement of partitions, queues and stream groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Groups {
    /// The Raft groups, ordered by id.
    pub groups: Vec<GroupView>,
}

/// The placement of one Raft group: a partition, a queue or a stream group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct GroupView {
    /// Group id. Ids are never reused.
    pub group: u64,
    /// Topic name, if the group is a partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// Partition number, if the group is a partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<u32>,
    /// Queue name, if the group is a queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
    /// Stream group number, if the group stores Durable Streams.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub streams: Option<u32>,
    /// Name of the leader, if the responding broker knows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// Current Raft term. Absent if the responding broker hosts no replica of the group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub term: Option<u64>,
    /// Name of the preferred leader.
    pub preferred: String,
    /// Target number of replicas.
    pub wanted: u8,
    /// Names of the brokers that host a replica.
    pub replicas: Vec<String>,
    /// The replica reassignment in progress, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moving: Option<GroupMove>,
}

/// A replica reassignment in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct GroupMove {
    /// Name of the broker that receives a replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Name of the broker whose replica is removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// True if the reassignment is being rolled back.
    #[serde(default)]
    pub cancelled: bool,
}

/// Request to transfer leadership. Set exactly one of `topic`, `queue`, `streams` and `from`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(example = json!({"queue": "jobs", "to": "broker-1"}))]
pub struct TransferRequest {
    /// Transfers leadership of one partition of this topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// Partition number. Optional if the topic has only one partition.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition: Option<u32>,
    /// Transfers leadership of this queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
    /// Transfers leadership of the stream group with this number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub streams: Option<u32>,
    /// Transfers leadership of every group that this broker leads (id or name).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The new leader (id or name). Optional with `from`: each group then picks its most up-to-date
    /// replica.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
}

/// The result of a leadership transfer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Transferred {
    /// Name of the new leader. Present if the request named a single group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// Raft term of the new leader. Present if the request named a single group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub term: Option<u64>,
    /// Number of groups whose leader changed.
    pub moved: u64,
    /// The first 100 groups whose leadership could not be transferred.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stayed: Vec<GroupStayed>,
}

/// A request to recover the groups that have permanently lost their majority.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RecoverRequest {
    /// Ids or names of brokers that will never return. They are removed from the cluster.
    pub lost: Vec<String>,
    /// Re-creates the groups that have no intact replica, with their settings but without their
    /// messages. Their corrupt replicas are deleted.
    pub recreate_empty: bool,
}

/// The partitions, queues and stream groups that had lost their majority, by outcome.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RecoverResponse {
    /// Groups that continue from a surviving replica. Writes that did not reach it are lost.
    pub recovered: Vec<String>,
    /// Groups that were re-created because of `recreate_empty`.
    pub recreated: Vec<String>,
    /// Groups that have no intact replica. They stay unavailable until they are re-created or
    /// deleted.
    pub lost: Vec<String>,
}

/// The outcome of a recovery: a [`RecoverResponse`], and the remedy for each group that stays
/// unavailable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[non_exhaustive]
pub struct RecoveryReport {
    /// The groups by outcome.
    #[serde(flatten)]
    pub outcomes: RecoverResponse,
    /// The groups that stay unavailable, including those in `lost`. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unrecovered: Vec<UnrecoveredGroup>,
}

/// A partition, queue or stream group that a recovery could not make available.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[non_exhaustive]
pub struct UnrecoveredGroup {
    /// The name of the group, such as "queue `jobs`".
    pub group: String,
    /// The state of its replicas.
    pub reason: String,
    /// The operator's next step.
    pub remedy: String,
}

impl UnrecoveredGroup {
    /// Creates the entry for `group`.
    #[must_use]
    pub fn new(group: String, reason: String, remedy: String) -> Self {
        Self { group, reason, remedy }
    }
}

/// A group whose leadership could not be transferred.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct GroupStayed {
    /// Group id, as listed by `GET /v1/cluster/groups`.
    pub group: u64,
    /// Reason for the failure, with the name of the partition or queue.
    pub reason: String,
}
