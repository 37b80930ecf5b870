//! Health checks, as they are stored with their instance or node.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::store::ids::Revision;

/// The check that the agent's node and every host have. It always passes, and is stored only for
/// a host.
pub(crate) const SERF_HEALTH: &str = "serfHealth";

/// The status of a check, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Health {
    Passing,
    Warning,
    Critical,
}

impl Health {
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Passing => "passing",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        [Self::Passing, Self::Warning, Self::Critical]
            .into_iter()
            .find(|health| health.as_str() == text)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Check {
    /// Unique on its node.
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) notes: String,
    pub(crate) status: Health,
    pub(crate) output: String,
    pub(crate) kind: CheckKind,
    /// The instance is deregistered once the check has been critical for this long. 0: never.
    pub(crate) deregister_after_ms: u64,
    pub(crate) create_index: Revision,
    pub(crate) modify_index: Revision,
}

impl Check {
    /// Creates a check without notes, output or indexes.
    pub(crate) fn new(id: String, name: String, status: Health, kind: CheckKind) -> Self {
        Self {
            id,
            name,
            notes: String::new(),
            status,
            output: String::new(),
            kind,
            deregister_after_ms: 0,
            create_index: Revision::FIRST,
            modify_index: Revision::FIRST,
        }
    }

    /// Returns the passing [`SERF_HEALTH`] check.
    pub(crate) fn serf_health() -> Self {
        let name = "Serf Health Status";
        let kind = CheckKind::External { type_name: String::new() };
        Self {
            output: "Agent alive and reachable".to_owned(),
            ..Self::new(SERF_HEALTH.to_owned(), name.to_owned(), Health::Passing, kind)
        }
    }

    pub(crate) fn is_critical(&self) -> bool {
        self.status == Health::Critical
    }
}

/// The source of a check's status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum CheckKind {
    /// The client reports the status, which turns critical after `ttl_ms` without a report.
    Ttl { ttl_ms: u64 },
    /// The leader probes an endpoint.
    Probe(Box<ProbeDefinition>),
    /// The check is critical for as long as it exists.
    Maintenance,
    /// The status is part of a catalog registration or of a native one.
    External { type_name: String },
}

impl CheckKind {
    /// Returns Consul's name for the kind.
    pub(crate) fn type_name(&self) -> &str {
        match self {
            Self::Ttl { .. } => "ttl",
            Self::Probe(probe) => match probe.endpoint {
                Endpoint::Http(_) => "http",
                Endpoint::Tcp { .. } => "tcp",
                Endpoint::Grpc { .. } => "grpc",
            },
            Self::Maintenance => "maintenance",
            Self::External { type_name } => type_name,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProbeDefinition {
    pub(crate) endpoint: Endpoint,
    pub(crate) tls: TlsOptions,
    pub(crate) interval_ms: u64,
    pub(crate) timeout_ms: u64,
    /// Consecutive results that change the status. A warning threshold of 0 is not used.
    pub(crate) successes_before_passing: u32,
    pub(crate) failures_before_warning: u32,
    pub(crate) failures_before_critical: u32,
}

/// The target of a probe. An `address` is `HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Endpoint {
    Http(HttpRequest),
    Tcp { address: String, uses_tls: bool },
    Grpc { address: String, service: String, uses_tls: bool },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HttpRequest {
    pub(crate) url: String,
    pub(crate) method: String,
    pub(crate) headers: BTreeMap<String, Vec<String>>,
    pub(crate) body: String,
    pub(crate) follows_redirects: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TlsOptions {
    pub(crate) skips_verification: bool,
    /// The name to verify the certificate for. Empty: the endpoint's host.
    pub(crate) server_name: String,
}
