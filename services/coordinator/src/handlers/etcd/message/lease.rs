//! `/v3/lease/*`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Header;
use super::codec::{Blob, Int, nullable, zero};

/// Request to grant a lease.
#[derive(Clone, Copy, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct LeaseGrantRequest {
    /// Time to live in seconds, at most 9,000,000,000. Values below 2 are raised to 2.
    #[serde(rename = "TTL")]
    pub(crate) ttl: Int,
    /// ID for the new lease. 0 lets the server choose.
    #[serde(rename = "ID")]
    pub(crate) id: Int,
}

/// Request to revoke or renew a lease.
#[derive(Clone, Copy, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct LeaseRequest {
    /// Lease ID.
    #[serde(rename = "ID")]
    pub(crate) id: Int,
}

/// Request for the state of a lease.
#[derive(Clone, Copy, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct LeaseTimeToLiveRequest {
    /// Lease ID.
    #[serde(rename = "ID")]
    pub(crate) id: Int,
    /// If true, also return the attached keys.
    #[serde(deserialize_with = "nullable")]
    pub(crate) keys: bool,
}

/// The granted lease.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
pub(crate) struct LeaseGrantResponse {
    /// Response header.
    pub(crate) header: Header,
    /// Lease ID.
    #[serde(rename = "ID", skip_serializing_if = "zero")]
    pub(crate) id: Int,
    /// Granted time to live in seconds.
    #[serde(rename = "TTL", skip_serializing_if = "zero")]
    pub(crate) ttl: Int,
}

/// Result of one keepalive.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
pub(crate) struct LeaseKeepAliveResponse {
    /// Response header.
    pub(crate) header: Header,
    /// Lease ID.
    #[serde(rename = "ID", skip_serializing_if = "zero")]
    pub(crate) id: Int,
    /// New time to live in seconds. Absent if the lease does not exist or has expired.
    #[serde(rename = "TTL", skip_serializing_if = "zero")]
    pub(crate) ttl: Int,
}

/// The state of a lease.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct LeaseTimeToLiveResponse {
    /// Response header.
    pub(crate) header: Header,
    /// Lease ID.
    #[serde(rename = "ID", skip_serializing_if = "zero")]
    pub(crate) id: Int,
    /// Remaining seconds, or -1 if the lease does not exist or has expired.
    #[serde(rename = "TTL", skip_serializing_if = "zero")]
    pub(crate) ttl: Int,
    /// Granted time to live in seconds.
    #[serde(rename = "grantedTTL", skip_serializing_if = "zero")]
    pub(crate) granted_ttl: Int,
    /// The attached keys, if they were requested.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) keys: Vec<Blob>,
}

/// All leases.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct LeaseLeasesResponse {
    /// Response header.
    pub(crate) header: Header,
    /// The leases, ordered by expiry time, earliest first.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) leases: Vec<LeaseStatus>,
}

/// One lease in a list.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
pub(crate) struct LeaseStatus {
    /// Lease ID.
    #[serde(rename = "ID", skip_serializing_if = "zero")]
    pub(crate) id: Int,
}
