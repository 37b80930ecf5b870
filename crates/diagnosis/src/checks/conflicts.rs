//! Finds nodes that serve as one service although they hold unrelated data.
//!
//! The gateway lists the conflicts that it detects from cluster identities. These checks query the
//! nodes themselves, so they also cover nodes that publish no identity.

use std::collections::{BTreeMap, BTreeSet};

use api::replica::{ReplicationStatus, Role};
use client::etcd::RejectionKind;

use crate::{Finding, NodeStatus, Nodes};

/// Reports groups in which more than one node acts as the primary.
pub(crate) fn check_primaries(replicas: &[(&str, &ReplicationStatus)]) -> Vec<Finding> {
    let mut groups: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (url, status) in replicas.iter().filter(|(_, status)| status.role == Role::Primary) {
        groups.entry(&status.group).or_default().push(format!("{} at {url}", status.node));
    }
    let finding = |(group, nodes): (&str, Vec<String>)| {
        Finding::error(
            format!("replica group {group} has {} primaries: {}", nodes.len(), nodes.join(", ")),
            "Keep the primary that has your data. Stop the others, and keep their data \
             directories; see docs/reference/runbooks/conflicting-clusters.md.",
        )
    };
    groups.into_iter().filter(|(_, nodes)| nodes.len() > 1).map(finding).collect()
}

/// Reports brokers or coordinators that receive traffic but have no cluster member in common.
pub(crate) fn check_memberships(nodes: &Nodes) -> Vec<Finding> {
    let mut brokers = Memberships::new();
    let mut coordinators = Memberships::new();
    for report in nodes.reports.iter().filter(|report| report.target.is_in_rotation()) {
        let url = report.target.url.clone();
        match &report.status {
            Some(NodeStatus::Broker(cluster)) => {
                brokers.insert(
                    url,
                    cluster.brokers.iter().map(|broker| broker.name.clone()).collect(),
                );
            }
            Some(NodeStatus::Coordinator(cluster)) => {
                coordinators.insert(
                    url,
                    cluster.members.iter().map(|member| member.name.clone()).collect(),
                );
            }
            Some(NodeStatus::Replica(_)) | None => (),
        }
    }
    disjoint("broker", &brokers).into_iter().chain(disjoint("coordinator", &coordinators)).collect()
}

/// Member names by the URL of the node that reported them.
type Memberships = BTreeMap<String, BTreeSet<String>>;

fn disjoint(service: &str, memberships: &Memberships) -> Option<Finding> {
    let mut non_empty = memberships.iter().filter(|(_, members)| !members.is_empty());
    let (first, members) = non_empty.next()?;
    let (other, _) = non_empty.find(|(_, others)| others.is_disjoint(members))?;
    let kind = RejectionKind::ConflictingCluster;
    let problem = format!(
        "{}: the gateway balances over the {service}s {first} and {other}, which have no member in \
         common",
        kind.title()
    );
    Some(Finding::error(problem, kind.remedy()))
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
