//! Lock and election messages: `/v3/lock/*` and `/v3/election/*`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::codec::{Blob, Int, is_default};
use super::{Header, KeyValue};

/// Request to acquire a lock.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub struct LockRequest {
    /// Lock name.
    pub name: Blob,
    /// ID of the lease that holds the lock. With 0, the server creates a 60-second lease.
    pub lease: Int,
}

/// An acquired lock.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct LockResponse {
    /// Response header.
    pub header: Header,
    /// Key that exists while the client holds the lock. Pass it to `/v3/lock/unlock`.
    #[serde(skip_serializing_if = "Blob::is_empty")]
    pub key: Blob,
}

/// Request to release a lock.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub struct UnlockRequest {
    /// Key returned by `/v3/lock/lock`.
    pub key: Blob,
}

/// Request to campaign in an election.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub struct CampaignRequest {
    /// Election name.
    pub name: Blob,
    /// ID of the candidate's lease. With 0, the server creates a 60-second lease.
    pub lease: Int,
    /// Value that the candidate publishes, such as its address.
    pub value: Blob,
}

/// A won election.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct CampaignResponse {
    /// Response header.
    pub header: Header,
    /// Proof of leadership for `/v3/election/proclaim` and `/v3/election/resign`.
    pub leader: LeaderKey,
}

/// Proof of leadership in an election.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct LeaderKey {
    /// Election name.
    #[serde(skip_serializing_if = "Blob::is_empty")]
    pub name: Blob,
    /// Key that exists while the client is the leader.
    #[serde(skip_serializing_if = "Blob::is_empty")]
    pub key: Blob,
    /// Create revision of the key. It can serve as a fencing token.
    #[serde(skip_serializing_if = "is_default")]
    pub rev: Int,
    /// ID of the leader's lease.
    #[serde(skip_serializing_if = "is_default")]
    pub lease: Int,
}

/// Request to change the leader's value.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub struct ProclaimRequest {
    /// Proof of leadership, as returned by the campaign. Required.
    pub leader: Option<LeaderKey>,
    /// New value.
    pub value: Blob,
}

/// Request to give up leadership.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub struct ResignRequest {
    /// Proof of leadership, as returned by the campaign. Required.
    pub leader: Option<LeaderKey>,
}

/// Request to read or observe the leader of an election.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub struct LeaderRequest {
    /// Election name.
    pub name: Blob,
}

/// The leader of an election.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct LeaderResponse {
    /// Response header.
    pub header: Header,
    /// The leader's key and value.
    pub kv: KeyValue,
}
