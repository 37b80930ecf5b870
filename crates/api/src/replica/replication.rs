//! How a group is doing: its status, changes of the primary, and whether its nodes are equal.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{ChangeEvent, Position, Role};

/// `GET /v1/replication`. What is not known is null, never 0.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ReplicationStatus {
    /// The name of the replication group.
    pub group: String,
    /// The answering node.
    pub node: String,
    /// What it is.
    pub role: Role,
    /// The epoch it is in.
    pub epoch: u64,
    /// The last entry of its log.
    pub last: Position,
    /// The oldest index its log still holds.
    pub first_index: u64,
    /// Up to here the log is on this node's disk.
    pub durable_index: u64,
    /// Up to here a quorum has it. On a replica: as far as its primary told.
    pub commit_index: u64,
    /// Up to here the engine has it.
    pub applied_index: u64,
    /// The digest of the state at `applied_index`.
    pub digest: String,
    /// Why this node takes no writes or serves no reads, if so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
    /// On a replica: what it knows of its primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub primary: Option<PrimaryStatus>,
    /// On a primary: each replica that is configured, connected or not.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replicas: Vec<ReplicaStatus>,
    /// With `replication.failover = "lease"`: what the coordinator said last about who leads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<LeaseStatus>,
    /// Nodes that take the log from the one that answers without being members.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub followers: Vec<FollowerStatus>,
    /// Counters of how replicas were brought up to date.
    pub resyncs: Resyncs,
}

/// The lease that the primary holds in the coordinator.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LeaseStatus {
    /// Who has it; null if nobody has.
    pub holder: Option<String>,
    /// On the primary: for how long nobody else can have it. Null while that is not certain: then a
    /// quorum confirms every write, whatever its `ack` says.
    pub certain_ms: Option<u64>,
    /// Why the coordinator could not be asked, if so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// A replica's view of its primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PrimaryStatus {
    /// Its name, null before the first contact.
    pub node: Option<String>,
    /// Whether the log streams now.
    pub connected: bool,
    /// How far behind this node is; null when unknown.
    pub lag_ms: Option<u64>,
    /// The same in entries.
    pub lag_entries: Option<u64>,
    /// The node that this one takes the log from, if it is configured to `follow` one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub follow: Option<String>,
}

/// A node that follows the one that answers. It counts for no acknowledgement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FollowerStatus {
    /// Its name.
    pub node: String,
    /// Up to here it has the log on its disk.
    pub durable_index: u64,
}

/// One replica, as its primary sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReplicaStatus {
    /// Its name.
    pub node: String,
    /// Whether it streams now.
    pub connected: bool,
    /// The epoch its log is in, null before it said so.
    pub epoch: Option<u64>,
    /// The last index it has received, has on disk, has applied; null while it is not known to
    /// be on the primary's history.
    pub received_index: Option<u64>,
    /// See `received_index`.
    pub durable_index: Option<u64>,
    /// See `received_index`.
    pub applied_index: Option<u64>,
    /// How far its disk is behind, in entries; null across epochs.
    pub lag_entries: Option<u64>,
    /// The same in bytes of the log.
    pub lag_bytes: Option<u64>,
    /// The age of the oldest entry it has not confirmed.
    pub lag_ms: Option<u64>,
}

/// How often replicas resumed, on the node that answers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Resyncs {
    /// From the log.
    pub log: u64,
    /// From the log after dropping entries that are not on the primary's history.
    pub truncate: u64,
    /// By a whole snapshot.
    pub snapshot: u64,
    /// By the state of another member in place of the own one, which was found to be wrong.
    #[serde(default)]
    pub rebuild: u64,
}

/// `GET /v1/replication/verify`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Verification {
    /// The state that is compared: the newest that the asked node knew to be committed.
    pub at: Position,
    /// Every member has answered, and all have the same history and state.
    pub equal: bool,
    /// The members, and the asked node if it is none.
    pub nodes: Vec<VerifiedNode>,
}

/// What one node says of its state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VerifiedNode {
    /// Its name.
    pub node: String,
    /// The digest of its state; null if it has not told.
    pub digest: Option<String>,
    /// A hash over the whole history that led to it.
    pub history: Option<String>,
    /// Whether its records add up to the digest; null unless all were to be read.
    pub adds_up: Option<bool>,
    /// Why it has not told.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// `POST /v1/replication/promote`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PromoteRequest {
    /// Who is to be the primary; the node that is asked if absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

/// `POST /v1/replication/demote`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DemoteRequest {
    /// Who takes over; the replica that has most if absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
}

/// Who is the primary now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Promoted {
    /// Its name.
    pub node: String,
}

/// `GET /v1/replication/discarded`: entries that this node had logged as a primary and its
/// successor did not have. No quorum had acknowledged them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DiscardedWrites {
    /// Oldest first, deletes included.
    pub items: Vec<ChangeEvent>,
    /// Give this as `after` to read on; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<Position>,
}

/// `GET /v1/digest`: equal on every node at the same position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DigestResponse {
    /// The state this is the digest of.
    pub at: Position,
    /// 32 hex digits: the sum over all records.
    pub digest: String,
    /// How it is computed; compare only equal versions.
    pub algorithm: u32,
    /// The chained hash of the log up to `at`, 32 hex digits.
    pub history: String,
}
