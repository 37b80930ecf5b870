//! Lease messages: `/v3/lease/*`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Header;
use super::codec::{Blob, Int, is_default, nullable};

/// Request to grant a lease.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct LeaseGrantRequest {
    /// Time to live in seconds, at most 9,000,000,000. Values below 2 are raised to 2.
    #[serde(rename = "TTL")]
    pub ttl: Int,
    /// ID for the new lease. 0 lets the server choose.
    #[serde(rename = "ID")]
    pub id: Int,
}

/// Request to revoke or renew a lease.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct LeaseRequest {
    /// Lease ID.
    #[serde(rename = "ID")]
    pub id: Int,
}

/// Request for the state of a lease.
#[derive(Clone, Copy, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub struct LeaseTimeToLiveRequest {
    /// Lease ID.
    #[serde(rename = "ID")]
    pub id: Int,
    /// If true, also return the attached keys.
    #[serde(deserialize_with = "nullable")]
    pub keys: bool,
}

/// The granted lease.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct LeaseGrantResponse {
    /// Response header.
    #[serde(default)]
    #[schema(required = true)]
    pub header: Header,
    /// Lease ID.
    #[serde(default, rename = "ID", skip_serializing_if = "is_default")]
    pub id: Int,
    /// Granted time to live in seconds.
    #[serde(default, rename = "TTL", skip_serializing_if = "is_default")]
    pub ttl: Int,
}

/// Result of one keepalive.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct LeaseKeepAliveResponse {
    /// Response header.
    #[serde(default)]
    #[schema(required = true)]
    pub header: Header,
    /// Lease ID.
    #[serde(default, rename = "ID", skip_serializing_if = "is_default")]
    pub id: Int,
    /// New time to live in seconds. Absent if the lease does not exist or has expired.
    #[serde(default, rename = "TTL", skip_serializing_if = "is_default")]
    pub ttl: Int,
}

/// The state of a lease.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct LeaseTimeToLiveResponse {
    /// Response header.
    pub header: Header,
    /// Lease ID.
    #[serde(rename = "ID", skip_serializing_if = "is_default")]
    pub id: Int,
    /// Remaining seconds, or -1 if the lease does not exist or has expired.
    #[serde(rename = "TTL", skip_serializing_if = "is_default")]
    pub ttl: Int,
    /// Granted time to live in seconds.
    #[serde(rename = "grantedTTL", skip_serializing_if = "is_default")]
    pub granted_ttl: Int,
    /// The attached keys, if they were requested.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<Blob>,
}

/// All leases.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct LeaseLeasesResponse {
    /// Response header.
    pub header: Header,
    /// The leases, ordered by expiry time, earliest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub leases: Vec<LeaseStatus>,
}

/// One lease in a list.
#[derive(Clone, Copy, Debug, Default, Serialize, ToSchema)]
pub struct LeaseStatus {
    /// Lease ID.
    #[serde(rename = "ID", skip_serializing_if = "is_default")]
    pub id: Int,
}
