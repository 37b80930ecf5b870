//! The registration of a service instance, with every kind of health check.
//!
//! Released clients reject a [`Check`] with unknown fields, also in a response. The coordinator
//! therefore stores and returns the newer settings of a check beside it, as a [`Probe`].

use std::collections::BTreeMap;
use std::ops::Not;

use serde::{Deserialize, Serialize};

use super::Check;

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
    pub check: Option<CheckRequest>,
}

/// Health check of an instance, with exactly one of `ttl_seconds`, `http`, `tcp` and `grpc`. With
/// the last three, two consecutive failures mark the instance `failing`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CheckRequest {
    /// TTL check: the instance is deregistered if it sends no heartbeat for this many seconds, 1 to
    /// 86,400.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_seconds: Option<u64>,
    /// HTTP check: a path on the instance, such as `/health`, or an `http://` or `https://` URL
    /// that the coordinator polls. A 2xx response passes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<String>,
    /// TCP check: the `HOST:PORT` that must accept a connection. An empty host or an empty string
    /// stands for the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tcp: Option<String>,
    /// gRPC check: the `HOST:PORT` of a `grpc.health.v1.Health` service, as in `tcp`, optionally
    /// followed by `/SERVICE`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grpc: Option<String>,
    /// Use TLS for the gRPC check. Default: false.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub grpc_tls: bool,
    /// Accept any certificate in an HTTPS or gRPC check. Default: false.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub tls_skip_verify: bool,
    /// Seconds between two probes, 1 to 3,600. Default: 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interval_seconds: Option<u64>,
}

/// The TCP, gRPC and TLS settings of an instance's health check, as they were registered in `check`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Probe {
    /// Target of a TCP check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tcp: Option<String>,
    /// Target of a gRPC check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grpc: Option<String>,
    /// True if the gRPC check uses TLS; otherwise omitted.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub grpc_tls: bool,
    /// True if the check accepts any certificate; otherwise omitted.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub tls_skip_verify: bool,
}

impl CheckRequest {
    /// Combines the two parts in which a check is stored and returned.
    #[must_use]
    pub fn from_parts(check: Check, probe: Option<Probe>) -> Self {
        let Check { ttl_seconds, http, interval_seconds } = check;
        let Probe { tcp, grpc, grpc_tls, tls_skip_verify } = probe.unwrap_or_default();
        Self { ttl_seconds, http, tcp, grpc, grpc_tls, tls_skip_verify, interval_seconds }
    }

    /// The inverse of [`from_parts`](Self::from_parts).
    #[must_use]
    pub fn into_parts(self) -> (Check, Option<Probe>) {
        let Self { ttl_seconds, http, tcp, grpc, grpc_tls, tls_skip_verify, interval_seconds } =
            self;
        let probe = Probe { tcp, grpc, grpc_tls, tls_skip_verify };
        (
            Check { ttl_seconds, http, interval_seconds },
            (probe != Probe::default()).then_some(probe),
        )
    }

    /// Returns true if the coordinator probes the instance, instead of waiting for heartbeats.
    #[must_use]
    pub const fn is_probed(&self) -> bool {
        self.http.is_some() || self.tcp.is_some() || self.grpc.is_some()
    }
}
