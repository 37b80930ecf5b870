//! `/v1/locks` and `/v1/elections`: each name has a FIFO wait queue, whose first entry holds the
//! lock or leads.
//!
//! A waiter is the key `<name>/<lease in hex>`, as in the `/v3` API, and is removed when its lease
//! ends. Each holder gets a **fencing token** that is higher than all earlier ones. Pass it to the
//! protected resource, which should reject tokens lower than the highest it has seen. A lease alone
//! does not guarantee mutual exclusion: its holder may have been paused and not know that it has
//! expired.

use serde::{Deserialize, Serialize};

use super::{LeaseId, Text};

/// Request to acquire a lock. All fields are optional.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"owner": "worker-1", "ttl_seconds": 30, "wait_seconds": 5}))]
pub struct LockRequest {
    /// Seconds after the last keepalive at which the lock is released, 1 to 9,000,000,000. Default:
    /// 60. Cannot be combined with `lease`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_seconds: Option<u64>,
    /// Seconds to wait for the lock, 0 to 60. Default: 0, which fails immediately if the lock is
    /// held.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_seconds: Option<u64>,
    /// Label shown to other clients, at most 1,024 bytes. Default: the lease ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// Existing lease to hold the lock with. One lease can hold several locks, and acquiring the
    /// same lock again with it succeeds. By default a lease is created for this lock and ends with
    /// it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<LeaseId>,
}

/// A lock that the client now holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Lock {
    /// Lock name.
    pub name: String,
    /// Lease that holds the lock. Renew it with `PUT /v1/leases/{id}/keepalive`, and release the
    /// lock with `DELETE /v1/locks/{name}?lease=ID`.
    pub lease: LeaseId,
    /// Greater than the token of every earlier holder. Pass it to the protected resource, which
    /// should reject tokens lower than the highest it has seen.
    pub fencing_token: u64,
    /// Label of the holder.
    pub owner: String,
}

/// The holder and the wait queue of a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct LockState {
    /// Lock name.
    pub name: String,
    /// Revision of the store at which the lock was read.
    pub revision: u64,
    /// Current holder, or `null` if the lock is free.
    pub holder: Option<LockPlace>,
    /// Waiting clients, in the order in which they will acquire the lock.
    pub waiters: Vec<LockPlace>,
}

/// A client that holds a lock or waits for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct LockPlace {
    /// Label of the client, or its lease ID if it gave none.
    pub owner: String,
    /// Lease of the client.
    pub lease: LeaseId,
    /// Fencing token that the client has, or will have once it holds the lock.
    pub fencing_token: u64,
    /// Seconds until the lease expires, rounded down.
    pub remaining_seconds: u64,
}

/// Result of releasing a lock or resigning from an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Released {
    /// Revision of the store after the release.
    pub revision: u64,
}

/// Request to campaign in an election. All fields are optional.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"value": "10.0.0.1:8080", "ttl_seconds": 30, "wait_seconds": 5}))]
pub struct CampaignRequest {
    /// Value that the candidate publishes, such as its address. Campaigning again with the same
    /// lease replaces it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<Text>,
    /// Seconds after the last keepalive at which the candidacy ends, 1 to 9,000,000,000. Default:
    /// 60. Cannot be combined with `lease`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_seconds: Option<u64>,
    /// Seconds to wait for leadership, 0 to 60. Default: 0, which fails immediately if another
    /// candidate is the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_seconds: Option<u64>,
    /// Existing lease to campaign with. By default a lease is created for this candidacy and ends
    /// with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<LeaseId>,
}

/// The leader of an election, or a waiting candidate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Candidate {
    /// Election name.
    pub name: String,
    /// Value that the candidate published.
    pub value: Text,
    /// Lease of the candidate. Renew it with `PUT /v1/leases/{id}/keepalive`.
    pub lease: LeaseId,
    /// Greater than the token of every earlier leader.
    pub fencing_token: u64,
    /// Revision at which the value last changed.
    pub revision: u64,
}

/// The leader and the waiting candidates of an election.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Election {
    /// Election name.
    pub name: String,
    /// Revision of the store at which the election was read.
    pub revision: u64,
    /// Current leader, or `null` if there are no candidates.
    pub leader: Option<Candidate>,
    /// Waiting candidates, in the order in which they will become the leader.
    pub candidates: Vec<Candidate>,
}

/// Request to resign from an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"lease": "4503599627370497"}))]
pub struct ResignRequest {
    /// Lease of the leader or candidate, as returned by the campaign.
    pub lease: LeaseId,
}

/// Data of a `vacant` event: the election has no leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct VacantEvent {
    /// Election name.
    pub name: String,
    /// Revision at which the election was observed without a leader.
    pub revision: u64,
}
