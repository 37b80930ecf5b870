//! `/v1/services`: service discovery. An instance is a key under [`super::SERVICE_PREFIX`], usually
//! with a lease.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::LeaseId;

/// Registration of a service instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({
    "address": "10.0.0.1",
    "port": 8080,
    "tags": ["v1"],
    "meta": {"zone": "a"},
    "check": {"ttl_seconds": 30}
}))]
pub struct RegisterRequest {
    /// Host name or IP address of the instance, at most 255 bytes.
    pub address: String,
    /// Port of the instance, 1 to 65535.
    pub port: u16,
    /// Free-form labels. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<String>,
    /// Free-form string metadata. Default: none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub meta: BTreeMap<String, String>,
    /// Health check. Without one, the instance stays registered until it is deregistered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<Check>,
}

/// Health check of an instance: either `ttl_seconds`, or `http` with an optional
/// `interval_seconds`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Check {
    /// TTL check: the instance is deregistered if it sends no heartbeat for this many seconds, 1 to
    /// 86,400.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_seconds: Option<u64>,
    /// HTTP check: a path on the instance, such as `/health`, or a URL that the
    /// coordinator polls. A 2xx response passes; two consecutive failures mark the instance
    /// `failing`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<String>,
    /// Seconds between two probes, 1 to 3,600. Default: 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interval_seconds: Option<u64>,
}

/// Health of an instance: `failing` if its HTTP, TCP or gRPC check fails or one of its Consul checks
/// is critical, `unknown` until a check has its first result, otherwise `passing`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum InstanceStatus {
    /// The instance sends heartbeats, passes its check, or has no check.
    #[default]
    Passing,
    /// The check fails.
    Failing,
    /// The check has no result yet.
    Unknown,
}

/// The value stored under an instance's key. Services that register through `/v3` write it
/// directly, so unknown fields are ignored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceValue {
    pub address: String,
    pub port: u16,
    #[serde(default)]
    pub tags: Vec<String>,
    #[serde(default)]
    pub meta: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<Check>,
    /// Written by the coordinator for instances whose health it checks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<InstanceStatus>,
}

impl InstanceValue {
    /// Reads the reason for a failing check from `json`, the stored form of this value.
    #[must_use]
    pub fn failure_reason(&self, json: &[u8]) -> Option<String> {
        #[derive(Deserialize)]
        struct Failure {
            reason: Option<String>,
        }
        // A leader that runs an older release changes the status and leaves the reason behind.
        if self.status != Some(InstanceStatus::Failing) {
            return None;
        }
        serde_json::from_slice::<Failure>(json).ok()?.reason
    }
}

crate::extensible::extensible! {
    /// A registered service instance.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
    pub struct Instance {
        /// Service name.
        pub service: String,
        /// Instance name, unique within the service.
        pub instance: String,
        /// Host name or IP address of the instance.
        pub address: String,
        /// Port of the instance.
        pub port: u16,
        /// Free-form labels.
        pub tags: Vec<String>,
        /// Free-form string metadata.
        pub meta: BTreeMap<String, String>,
        /// Health check, if the instance has one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub check: Option<Check>,
        /// Current health.
        pub status: InstanceStatus,
        /// Lease that the registration is attached to, if any.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub lease: Option<LeaseId>,
        /// Revision of the last change to the registration or its health.
        pub revision: u64,
    } added {
        /// Reason for the failed check, such as `HTTP status 500`. Present only with the status
        /// `failing`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub reason: Option<String>,
        /// The TCP, gRPC and TLS settings of the health check, if it has any.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub probe: Option<crate::coordinator::latest::Probe>,
    }

    /// The instances of one service.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
    pub struct ServiceInstances {
        /// Service name.
        pub service: String,
        /// Revision of the store at which the instances were read.
        pub revision: u64,
        /// The instances, ordered by name.
        pub instances: Vec<Instance>,
    }
}

/// One instance in the format of Prometheus HTTP service discovery:
/// <https://prometheus.io/docs/prometheus/latest/http_sd/>.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct TargetGroup {
    /// A single `host:port`.
    pub targets: Vec<String>,
    /// `service`, `node` (the instance name) and, if the instance has `scheme` in its metadata,
    /// `__scheme__`.
    pub labels: BTreeMap<String, String>,
}

/// Result of a registration, an update or a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Registered {
    /// Service name.
    pub service: String,
    /// Instance name.
    pub instance: String,
    /// Revision of the last change to the registration.
    pub revision: u64,
    /// Send each heartbeat well within this many seconds. Absent without a TTL check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_seconds: Option<u64>,
    /// Lease that the registration is attached to, if any. Heartbeats renew it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<LeaseId>,
}

/// All services that have at least one instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ServiceList {
    /// Revision of the store at which the list was read.
    pub revision: u64,
    /// The services.
    pub services: Vec<ServiceSummary>,
}

/// Instance counts of one service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ServiceSummary {
    /// Service name.
    pub service: String,
    /// Number of registered instances.
    pub instances: u64,
    /// Number of instances with the status `passing`.
    pub healthy: u64,
}
