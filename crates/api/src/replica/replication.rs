//! Replication status, promotion and switchover, and divergence checks.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{ChangeEvent, Position, Role};

/// Replication status of one node. An unknown value is null, never 0.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ReplicationStatus {
    /// Name of the replication group.
    pub group: String,
    /// Name of the node that served the request.
    pub node: String,
    /// Current role of the node.
    pub role: Role,
    /// Highest epoch that the node has seen. Every new primary starts a new epoch.
    pub epoch: u64,
    /// Position of the last entry in the node's log.
    pub last: Position,
    /// Index of the oldest entry that the log retains.
    pub first_index: u64,
    /// Highest index that is durable on this node's disk.
    pub durable_index: u64,
    /// Highest index that this node knows to be durable on a quorum.
    pub commit_index: u64,
    /// Highest index that has been applied to the storage engine.
    pub applied_index: u64,
    /// State digest at `applied_index`, as 32 hex digits.
    pub digest: String,
    /// Reason why the node has stopped replicating, accepting writes or serving reads; omitted if
    /// there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
    /// On a replica, the state of its connection to the primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub primary: Option<PrimaryStatus>,
    /// On the primary, the progress of every configured replica, connected or not.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replicas: Vec<ReplicaStatus>,
    /// With `replication.failover = "lease"`, the last known state of the primary lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<LeaseStatus>,
    /// Non-member nodes that stream the log from this node (`replication.follow`).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub followers: Vec<FollowerStatus>,
    /// Resynchronizations of this node since its process started, by method.
    pub resyncs: Resyncs,
}

/// State of the primary lease in the coordinator.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LeaseStatus {
    /// Name of the node that holds the lease; null if the lease is free.
    pub holder: Option<String>,
    /// On the primary, the time in milliseconds for which the lease is guaranteed to remain valid.
    /// While it is null, `async` and `semi` writes also wait for a quorum.
    pub certain_ms: Option<u64>,
    /// Error of the last request to the coordinator, if it failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// State of a replica's connection to its primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PrimaryStatus {
    /// Name of the primary; null before the first contact.
    pub node: Option<String>,
    /// True while the replication stream is connected.
    pub connected: bool,
    /// Replication lag of this node in milliseconds; null if unknown.
    pub lag_ms: Option<u64>,
    /// Replication lag of this node in log entries; null if unknown.
    pub lag_entries: Option<u64>,
    /// Name of the member that this node streams the log from, if `replication.follow` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub follow: Option<String>,
}

/// A non-member follower. It does not count toward any acknowledgement level.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FollowerStatus {
    /// Name of the follower.
    pub node: String,
    /// Highest index that is durable on the follower's disk.
    pub durable_index: u64,
}

/// Progress of one replica, as reported to the primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReplicaStatus {
    /// Name of the replica.
    pub node: String,
    /// True while the replication stream is connected.
    pub connected: bool,
    /// Epoch in which the replica reported its progress; null before its first report.
    pub epoch: Option<u64>,
    /// Highest index that the replica has received; null before its first report.
    pub received_index: Option<u64>,
    /// Highest index that is durable on the replica's disk; null before its first report.
    pub durable_index: Option<u64>,
    /// Highest index that the replica has applied to its storage engine; null before its first
    /// report.
    pub applied_index: Option<u64>,
    /// Number of log entries that are not yet durable on the replica; null if unknown.
    pub lag_entries: Option<u64>,
    /// Size of those entries in bytes; null if unknown.
    pub lag_bytes: Option<u64>,
    /// Age in milliseconds of the oldest entry that the replica has not acknowledged; null if
    /// unknown.
    pub lag_ms: Option<u64>,
}

/// Number of times that a node has resynchronized, by method.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Resyncs {
    /// Resumed from the primary's log.
    pub log: u64,
    /// Resumed from the log after truncating entries that the primary does not have.
    pub truncate: u64,
    /// Full resync from a snapshot.
    pub snapshot: u64,
    /// Replaced a diverged or corrupt state with a snapshot of another member.
    #[serde(default)]
    pub rebuild: u64,
}

/// Result of comparing the state of all members at one position.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Verification {
    /// Position of the comparison: the latest that the serving node knew to be committed.
    pub at: Position,
    /// True if every member responded with the same history and state digest, and no recount
    /// failed.
    pub equal: bool,
    /// Result for each member, and for the serving node if it is a non-member follower.
    pub nodes: Vec<VerifiedNode>,
}

/// Verification result of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VerifiedNode {
    /// Name of the node.
    pub node: String,
    /// State digest as 32 hex digits; null if the node did not report one.
    pub digest: Option<String>,
    /// Chained hash of the log up to the compared position; null if the node did not report one.
    pub history: Option<String>,
    /// With `count=true`, whether the digest recomputed from all stored records matches `digest`;
    /// otherwise null.
    pub adds_up: Option<bool>,
    /// Reason why the node did not report a digest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// Request to promote a member to primary.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PromoteRequest {
    /// Name of the member to promote. Default: the node that receives the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

/// Request for a switchover from the current primary to another member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DemoteRequest {
    /// Name of the member that takes over. Default: the most up-to-date replica.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
}

/// Result of a promotion or switchover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Promoted {
    /// Name of the new primary.
    pub node: String,
}

/// One page of writes that this node removed from its log because a newer primary did not have
/// them. No quorum had acknowledged them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DiscardedWrites {
    /// Discarded log entries, oldest first, including deletes. At most 1,000 per page.
    pub items: Vec<ChangeEvent>,
    /// Cursor of the next page, to pass as `after`; omitted on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<Position>,
}

/// State digest of a node. Healthy nodes have equal digests at the same position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DigestResponse {
    /// Log position of the state.
    pub at: Position,
    /// Sum of the hashes of all records, as 32 hex digits.
    pub digest: String,
    /// Version of the digest algorithm. Digests are comparable only within one version.
    pub algorithm: u32,
    /// Chained hash of the log up to `at`, as 32 hex digits.
    pub history: String,
}
