//! Finds nodes that serve as one service although they hold unrelated data.
//!
//! The gateway lists the conflicts that it detects from cluster identities. These checks query the
//! nodes themselves, so they also cover nodes that publish no identity.

use std::collections::{BTreeMap, BTreeSet};

use api::gateway::{EndpointHealth, UpstreamList};
use api::replica::{ReplicationStatus, Role};
use api::{broker, coordinator};
use client::etcd::RejectionKind;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;

use super::{Finding, Session, grave};
use crate::http::Request;

/// Classifies a reason that a node or the gateway has reported.
pub(super) fn conflict_kind(reason: &str) -> Option<RejectionKind> {
    let kinds = [RejectionKind::ConflictingCluster, RejectionKind::DuplicateName];
    kinds.into_iter().find(|kind| reason.contains(kind.title()))
}

/// Reports groups in which more than one node acts as the primary.
pub(super) fn of_primaries(replicas: &[(&str, ReplicationStatus)]) -> Vec<Finding> {
    let mut groups: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (url, status) in replicas.iter().filter(|(_, status)| status.role == Role::Primary) {
        groups.entry(&status.group).or_default().push(format!("{} at {url}", status.node));
    }
    let finding = |(group, nodes): (&str, Vec<String>)| {
        grave(
            format!("replica group {group} has {} primaries: {}", nodes.len(), nodes.join(", ")),
            "Keep the primary that has your data. Stop the others, and keep their data \
             directories; see docs/operations/conflicting-clusters.md.",
        )
    };
    groups.into_iter().filter(|(_, nodes)| nodes.len() > 1).map(finding).collect()
}

/// Reports brokers or coordinators that receive traffic but have no cluster member in common.
pub(super) async fn of_memberships(session: &Session, list: &UpstreamList) -> Vec<Finding> {
    let brokers = memberships(session, list, "broker", |cluster: broker::Cluster| {
        cluster.brokers.into_iter().map(|broker| broker.name).collect()
    });
    let coordinators =
        memberships(session, list, "coordinator", |cluster: coordinator::Cluster| {
            cluster.members.into_iter().map(|member| member.name).collect()
        });
    let (brokers, coordinators) = tokio::join!(brokers, coordinators);
    disjoint("broker", &brokers).into_iter().chain(disjoint("coordinator", &coordinators)).collect()
}

/// Member names by the URL of the node that reported them.
type Memberships = BTreeMap<String, BTreeSet<String>>;

async fn memberships<T: DeserializeOwned>(
    session: &Session,
    list: &UpstreamList,
    service: &str,
    names: fn(T) -> BTreeSet<String>,
) -> Memberships {
    let upstream = list.upstreams.iter().filter(|upstream| upstream.service == service);
    let endpoints = upstream.flat_map(|upstream| &upstream.endpoints);
    let healthy = endpoints.filter(|endpoint| endpoint.health == EndpointHealth::Healthy);
    let requests = healthy.map(async |endpoint| {
        let url = endpoint.endpoint.clone();
        let cluster = session.http.json(Request::get(format!("{url}/v1/cluster"))).await.ok()?;
        Some((url, names(cluster)))
    });
    join_all(requests).await.into_iter().flatten().collect()
}

fn disjoint(service: &str, memberships: &Memberships) -> Option<Finding> {
    let mut known = memberships.iter().filter(|(_, members)| !members.is_empty());
    let (first, members) = known.next()?;
    let (other, _) = known.find(|(_, others)| others.is_disjoint(members))?;
    let kind = RejectionKind::ConflictingCluster;
    let what = format!(
        "{}: the gateway balances over the {service}s {first} and {other}, which have no member in \
         common",
        kind.title()
    );
    Some(grave(what, kind.remedy()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memberships_conflict_only_without_common_member() {
        let conflicts = |lists: [&str; 2]| {
            let names = |list: &str| list.split_whitespace().map(str::to_owned).collect();
            let urls = ["http://a", "http://b"].map(str::to_owned);
            disjoint("broker", &urls.into_iter().zip(lists.map(names)).collect()).is_some()
        };
        assert!(conflicts(["b1 b2", "b3"]));
        assert!(!conflicts(["b1 b2", "b1 b2 b3"]));
        assert!(!conflicts(["b1", ""]));
    }
}
