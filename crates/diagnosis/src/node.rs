//! Queries individual nodes for their readiness, version and view of the cluster.

use api::gateway::{EndpointHealth, EndpointView, UpstreamList};
use api::replica::ReplicationStatus;
use api::{broker, coordinator};
use client::Error;
use erased::{SortErased as _, boxed, join_all};
use serde::Deserialize;

use crate::conflict::conflict_kind;
use crate::fetcher::{Fetcher, describe, has_response};

/// Quartet's own services.
pub const SERVICES: [&str; 4] = ["gateway", "coordinator", "broker", "replica"];

/// A node to query.
#[derive(Clone, Debug)]
pub struct Target {
    /// One of [`SERVICES`].
    pub service: &'static str,
    /// Base URL.
    pub url: String,
    /// Node name, if it is known without querying the node.
    pub name: Option<String>,
    /// The gateway's state for the node, if the node is one of its endpoints.
    pub endpoint: Option<EndpointView>,
}

impl Target {
    /// Returns the endpoints of Quartet's own services.
    #[must_use]
    pub fn of_upstreams(list: &UpstreamList) -> Vec<Self> {
        let mut targets: Vec<Self> = Vec::new();
        for upstream in &list.upstreams {
            let Some(service) = SERVICES.into_iter().find(|name| *name == upstream.service) else {
                continue;
            };
            for endpoint in &upstream.endpoints {
                let url = endpoint.endpoint.clone();
                // A node is listed twice if it is both configured and rejected.
                targets.retain(|other| other.service != service || other.url != url);
                let name = endpoint.instance.clone();
                targets.push(Self { service, url, name, endpoint: Some(endpoint.clone()) });
            }
        }
        targets.sort_erased_by(|a, b| (a.service, &a.url).cmp(&(b.service, &b.url)));
        targets
    }

    /// Returns true if the gateway sends traffic to the node.
    #[must_use]
    pub fn is_in_rotation(&self) -> bool {
        self.endpoint.as_ref().is_some_and(|endpoint| endpoint.health == EndpointHealth::Healthy)
    }

    /// Returns true if the node belongs to another cluster or has a duplicate name.
    #[must_use]
    pub fn is_conflicting(&self) -> bool {
        let reason = self.endpoint.as_ref().and_then(|endpoint| endpoint.last_failure.as_deref());
        !self.is_in_rotation() && reason.is_some_and(|reason| conflict_kind(reason).is_some())
    }
}

/// The JSON form of `/readyz?verbose`.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Readiness {
    /// All checks, passed or failed.
    pub checks: Vec<Check>,
}

/// One readiness check of a node.
#[derive(Clone, Debug, Deserialize)]
pub struct Check {
    /// Name of the check.
    pub name: String,
    /// True if it passed.
    pub ok: bool,
    /// Cause of the failure.
    pub reason: Option<String>,
    /// True if a failure does not make the node unready.
    pub notice: bool,
}

impl Readiness {
    /// Queries the node at `url`. A 503 response has the same body as a 200 response.
    ///
    /// # Errors
    ///
    /// If there is no response, or it is not a readiness report.
    #[boxed]
    pub async fn fetch(fetcher: &Fetcher, url: &str) -> Result<Self, Error> {
        fetcher.json(url, "/readyz?verbose").await.or_else(|error| {
            error.body().and_then(|body| erased::from_json(body).ok()).ok_or(error)
        })
    }
}

#[derive(Deserialize)]
struct Version {
    version: String,
    node: Option<String>,
}

/// A node's view of its cluster.
#[derive(Clone, Debug)]
pub enum NodeStatus {
    /// `GET /v1/cluster` of a coordinator.
    Coordinator(coordinator::Cluster),
    /// `GET /v1/cluster` of a broker.
    Broker(broker::Cluster),
    /// `GET /v1/replication` of a replica node.
    Replica(Box<ReplicationStatus>),
}

/// The responses of one node.
#[derive(Clone, Debug)]
pub struct NodeReport {
    /// The node. Its name is the one that it reported, if it was not known before.
    pub target: Target,
    /// The error, if the node responded to no request.
    pub unreachable: Option<String>,
    /// Empty if the node sent no readiness report.
    pub readiness: Readiness,
    /// Version of the program.
    pub version: Option<String>,
    /// Absent for a gateway, and if the node rejected the token.
    pub status: Option<NodeStatus>,
}

impl NodeReport {
    #[boxed]
    async fn fetch(fetcher: &Fetcher, mut target: Target) -> Self {
        let url = target.url.as_str();
        let (readiness, version, status) = tokio::join!(
            Readiness::fetch(fetcher, url),
            fetcher.json::<Version>(url, "/version"),
            status(fetcher, &target),
        );
        let responded = has_response(&version) || has_response(&readiness) || status.is_some();
        let unreachable = if responded { None } else { readiness.as_ref().err().map(describe) };
        let (version, name) = match version {
            Ok(Version { version, node }) => (Some(version), node),
            Err(_) => (None, None),
        };
        target.name = target.name.or(name);
        Self { target, unreachable, readiness: readiness.unwrap_or_default(), version, status }
    }

    /// The node's status, if it is a coordinator.
    #[must_use]
    pub const fn coordinator(&self) -> Option<&coordinator::Cluster> {
        match &self.status {
            Some(NodeStatus::Coordinator(cluster)) => Some(cluster),
            _ => None,
        }
    }

    /// The node's status, if it is a broker.
    #[must_use]
    pub const fn broker(&self) -> Option<&broker::Cluster> {
        match &self.status {
            Some(NodeStatus::Broker(cluster)) => Some(cluster),
            _ => None,
        }
    }

    /// The node's status, if it is a replica node.
    #[must_use]
    pub fn replica(&self) -> Option<&ReplicationStatus> {
        match &self.status {
            Some(NodeStatus::Replica(status)) => Some(status),
            _ => None,
        }
    }
}

async fn status(fetcher: &Fetcher, target: &Target) -> Option<NodeStatus> {
    let path = match target.service {
        "coordinator" | "broker" => "/v1/cluster",
        "replica" => "/v1/replication",
        _ => return None,
    };
    let response = fetcher.get(&target.url, path).await.ok()?;
    match target.service {
        "coordinator" => response.json().map(NodeStatus::Coordinator).ok(),
        "broker" => response.json().map(NodeStatus::Broker).ok(),
        _ => response.json().map(NodeStatus::Replica).ok(),
    }
}

/// The responses of a set of nodes.
#[derive(Clone, Debug, Default)]
pub struct Nodes {
    /// One report per target.
    pub reports: Vec<NodeReport>,
}

impl Nodes {
    /// Queries all targets concurrently.
    #[boxed]
    pub async fn fetch(fetcher: &Fetcher, targets: Vec<Target>) -> Self {
        let mut requests = Vec::new();
        for target in targets {
            requests.push(Box::pin(NodeReport::fetch(fetcher, target)));
        }
        Self { reports: join_all(requests).await }
    }

    /// The reports of the nodes that belong to the cluster that the gateway serves.
    pub fn served(&self) -> impl Iterator<Item = &NodeReport> {
        self.reports.iter().filter(|report| !report.target.is_conflicting())
    }

    /// The most complete view of the coordinator. Only the leader knows which members respond.
    #[must_use]
    pub fn coordinator(&self) -> Option<&coordinator::Cluster> {
        self.served().filter_map(NodeReport::coordinator).max_by_key(|cluster| {
            let probed = cluster.members.iter().filter(|member| member.reachable.is_some()).count();
            (cluster.leader.is_some(), cluster.term, probed)
        })
    }

    /// The most recent view of the brokers.
    #[must_use]
    pub fn broker(&self) -> Option<&broker::Cluster> {
        let clusters = self.served().filter_map(NodeReport::broker);
        clusters.max_by_key(|cluster| (cluster.revision, cluster.leader.is_some()))
    }

    /// Returns true for an unreachable coordinator endpoint that is not a member, such as a removed
    /// member that is still in `coordinator.endpoints`.
    ///
    /// An endpoint may use another host name than its member advertises. It counts as a non-member
    /// only if every member is identified as a different node.
    #[must_use]
    pub fn is_former_coordinator(&self, report: &NodeReport) -> bool {
        if report.target.service != "coordinator" || report.unreachable.is_none() {
            return false;
        }
        let is_member = |target: &Target, member: &coordinator::Member| {
            target.service == "coordinator"
                && (target.url == member.client_url || target.name.as_ref() == Some(&member.name))
        };
        let is_elsewhere = |member: &coordinator::Member| {
            let is_found = member.reachable == Some(true)
                || !member.started
                || self.reports.iter().any(|other| is_member(&other.target, member));
            is_found && !is_member(&report.target, member)
        };
        self.coordinator().is_some_and(|cluster| {
            cluster.leader.is_some() && cluster.members.iter().all(is_elsewhere)
        })
    }
}
