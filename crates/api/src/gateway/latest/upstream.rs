//! Settings of a route's endpoints: session affinity, TLS and health checks.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Keeps a client on one endpoint for as long as that is healthy, whatever its load. Without `cookie` or
/// `header`, the client's IP address selects the endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct StickySpec {
    /// Name of a cookie that the gateway sets. Its client stays when endpoints are added.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cookie: Option<String>,
    /// Lifetime of the cookie. Default: until the browser closes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_age_seconds: Option<u32>,
    /// Request header whose value selects the endpoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub header: Option<String>,
}

/// TLS settings of a route's endpoints. The files are on each gateway, and are reloaded when they change.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema,
)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct UpstreamTls {
    /// PEM file with the only CAs to trust. Default: the system's CAs and `pool.ca_file`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<String>,
    /// PEM file with the only certificates to accept, whatever their names and dates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pinned_certificate_file: Option<String>,
    /// Host name to request (SNI) and to verify. Default: the host of the endpoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_name: Option<String>,
    /// PEM file with a client certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_file: Option<String>,
    /// PEM file with the private key of the client certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_file: Option<String>,
}

/// Settings of a route's active health checks, which request `health_path` or call `grpc_service`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct HealthCheckSpec {
    /// Service to check with `grpc.health.v1.Health/Check`; empty for the whole server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grpc_service: Option<String>,
    /// `Host` of a check. Default: `rewrite.host`, an exact `match.host`, or the endpoint's address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// Time between checks: 100 to 3,600,000. Default: 5,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub interval_ms: Option<u64>,
    /// Timeout of a check, at most the interval. Default: 2,000 or the interval.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
    /// Statuses that pass. Default: 200 to 399.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub statuses: Vec<u16>,
}
