//! `/v3/lock/*` and `/v3/election/*`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::codec::{Blob, Int, zero};
use super::{Header, KeyValue};

/// Request to acquire a lock.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct LockRequest {
    /// Lock name.
    pub(crate) name: Blob,
    /// ID of the lease that holds the lock. With 0, the server creates a 60-second lease.
    pub(crate) lease: Int,
}

/// An acquired lock.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct LockResponse {
    /// Response header.
    pub(crate) header: Header,
    /// Key that exists while the client holds the lock. Pass it to `/v3/lock/unlock`.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) key: Blob,
}

/// Request to release a lock.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct UnlockRequest {
    /// Key returned by `/v3/lock/lock`.
    pub(crate) key: Blob,
}

/// Request to campaign in an election.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct CampaignRequest {
    /// Election name.
    pub(crate) name: Blob,
    /// ID of the candidate's lease. With 0, the server creates a 60-second lease.
    pub(crate) lease: Int,
    /// Value that the candidate publishes, such as its address.
    pub(crate) value: Blob,
}

/// A won election.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct CampaignResponse {
    /// Response header.
    pub(crate) header: Header,
    /// Proof of leadership for `/v3/election/proclaim` and `/v3/election/resign`.
    pub(crate) leader: LeaderKey,
}

/// Proof of leadership in an election.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct LeaderKey {
    /// Election name.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) name: Blob,
    /// Key that exists while the client is the leader.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) key: Blob,
    /// Create revision of the key. It can serve as a fencing token.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) rev: Int,
    /// ID of the leader's lease.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) lease: Int,
}

/// Request to change the leader's value.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct ProclaimRequest {
    /// Proof of leadership, as returned by the campaign. Required.
    pub(crate) leader: Option<LeaderKey>,
    /// New value.
    pub(crate) value: Blob,
}

/// Request to give up leadership.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct ResignRequest {
    /// Proof of leadership, as returned by the campaign. Required.
    pub(crate) leader: Option<LeaderKey>,
}

/// Request to read or observe the leader of an election.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct LeaderRequest {
    /// Election name.
    pub(crate) name: Blob,
}

/// The leader of an election.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct LeaderResponse {
    /// Response header.
    pub(crate) header: Header,
    /// The leader's key and value.
    pub(crate) kv: KeyValue,
}
