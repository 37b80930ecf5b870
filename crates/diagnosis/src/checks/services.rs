//! Checks of the coordinator, the broker and the replica service.

use std::collections::BTreeSet;

use api::replica::{ReplicationStatus, Role, Verification};
use api::{broker, coordinator};

use crate::Finding;

/// Replication lag above which a replica is reported.
const LAG_MS: u64 = 10_000;
/// Number of unapplied log entries above which a node is reported, as in the alert `QuartetReplicaBehind`.
const UNAPPLIED_ENTRIES: u64 = 100_000;

pub(crate) fn check_coordinators(cluster: &coordinator::Cluster) -> Vec<Finding> {
    let mut findings = Vec::new();
    if cluster.leader.is_none() {
        let remedy = "Start a majority of its members.";
        findings.push(Finding::error("the coordinator has no leader", remedy));
    }
    let voters = cluster
        .members
        .iter()
        .filter(|member| member.role != coordinator::MemberRole::Learner)
        .count();
    if voters > 0 && voters.is_multiple_of(2) {
        let problem =
            format!("{voters} voting coordinators tolerate no more failures than {}", voters - 1);
        findings.push(Finding::warning(problem, "Add a member with `quartet coordinator add`."));
    }
    for member in cluster.members.iter().filter(|member| member.reachable == Some(false)) {
        let problem = format!("coordinator {} is unreachable", member.name);
        findings.push(Finding::error(
            problem,
            "Restart it, or remove it with `quartet coordinator rm`.",
        ));
    }
    if cluster.store_bytes > cluster.quota_bytes * 8 / 10 {
        let problem = format!(
            "the coordinator uses {} of its {}-byte quota",
            cluster.store_bytes, cluster.quota_bytes
        );
        findings.push(Finding::error(
            problem,
            "Run `quartet coordinator compact`, delete keys, or raise the quota.",
        ));
    }
    findings
}

pub(crate) fn check_brokers(cluster: &broker::Cluster) -> Vec<Finding> {
    let down = cluster.brokers.iter().filter(|broker| !broker.up && !broker.awaited);
    let mut findings: Vec<Finding> = down
        .map(|broker| {
            let problem = format!("broker {} is down", broker.name);
            Finding::error(problem, "Restart it, or move its replicas with `quartet broker drain`.")
        })
        .collect();
    if cluster.leader.is_none() {
        findings.push(Finding::error(
            "the broker catalog has no leader",
            "Start a majority of the brokers.",
        ));
    }
    findings
}

pub(crate) fn check_replica(status: &ReplicationStatus) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(fault) = &status.fault {
        findings.push(Finding::error(
            format!("replica {}: {fault}", status.node),
            "Fix the reported cause; the node's log has details.",
        ));
    }
    let unapplied = status.durable_index.saturating_sub(status.applied_index);
    if unapplied > UNAPPLIED_ENTRIES {
        findings.push(Finding::warning(
            format!("replica {} has {unapplied} log entries that are not applied yet", status.node),
            "Check its disk, or reduce the write rate.",
        ));
    }
    for replica in &status.replicas {
        if !replica.connected {
            let problem = format!("replica {} is disconnected from the primary", replica.node);
            findings.push(Finding::error(
                problem,
                "Start it, or check its log. It catches up automatically.",
            ));
        } else if replica.lag_ms.is_some_and(|lag| lag > LAG_MS) {
            let problem = format!(
                "replica {} lags by {} s",
                replica.node,
                replica.lag_ms.unwrap_or(0) / 1_000
            );
            findings.push(Finding::warning(
                problem,
                "Check its disk and network throughput, or reduce the write rate.",
            ));
        }
    }
    findings
}

pub(crate) fn check_digests(verified: &Verification) -> Vec<Finding> {
    let digests: BTreeSet<_> =
        verified.nodes.iter().filter_map(|node| node.digest.as_ref()).collect();
    if digests.len() < 2 {
        return Vec::new();
    }
    vec![Finding::error(
        "replicas have diverged",
        "Run `quartet replica verify` to find the node; it resyncs automatically.",
    )]
}

/// Reports groups in which no node is the primary or is connected to one.
pub(crate) fn check_replica_groups(replicas: &[(&str, &ReplicationStatus)]) -> Vec<Finding> {
    let mut groups: BTreeSet<&str> =
        replicas.iter().map(|(_, status)| status.group.as_str()).collect();
    for (_, status) in replicas {
        if status.role == Role::Primary
            || status.primary.as_ref().is_some_and(|primary| primary.connected)
        {
            groups.remove(status.group.as_str());
        }
    }
    let remedy = "Start a majority of its members, or run `quartet replica promote`.";
    let finding = |group| Finding::error(format!("replica group {group} has no primary"), remedy);
    groups.into_iter().map(finding).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::checks::check;

    #[test]
    fn replica_group_without_connected_primary_is_error() {
        let status = |connected| {
            json!({ "group": "main", "node": "r2", "role": "replica", "epoch": 1, "last": "1:1", "first_index": 1,
                "durable_index": 1, "commit_index": 1, "applied_index": 1, "digest": "0",
                "primary": { "node": "r1", "connected": connected }, "resyncs": { "log": 0, "truncate": 0, "snapshot": 0 } })
        };
        let evaluate = |status: &ReplicationStatus| check_replica_groups(&[("http://r2", status)]);
        check(evaluate, status(true), &[]);
        check(evaluate, status(false), &[(true, "replica group main has no primary")]);
    }

    #[test]
    fn coordinator_without_leader_quota_or_redundancy_is_reported() {
        let member = |name: &str, reachable| json!({ "id": "1", "name": name, "role": "follower", "client_url": "", "reachable": reachable });
        let cluster = |leader: Option<&str>, members: Vec<serde_json::Value>, store: u64| {
            json!({ "cluster_id": "1", "leader": leader, "term": 1, "revision": 1, "compact_revision": 0, "keys": 0, "leases": 0,
                "store_bytes": store, "quota_bytes": 100, "members": members })
        };
        let three = || vec![member("a", true), member("b", true), member("c", true)];
        check(check_coordinators, cluster(Some("a"), three(), 10), &[]);
        check(
            check_coordinators,
            cluster(None, three(), 90),
            &[
                (true, "the coordinator has no leader"),
                (true, "the coordinator uses 90 of its 100-byte quota"),
            ],
        );
        check(
            check_coordinators,
            cluster(Some("a"), vec![member("a", true), member("b", false)], 10),
            &[
                (false, "2 voting coordinators tolerate no more failures than 1"),
                (true, "coordinator b is unreachable"),
            ],
        );
    }

    #[test]
    fn replica_whose_engine_falls_behind_is_reported() {
        let status = |durable: u64| {
            json!({ "group": "main", "node": "r1", "role": "primary", "epoch": 1, "last": "1:1", "first_index": 1,
                "durable_index": durable, "commit_index": 1, "applied_index": 1, "digest": "0",
                "resyncs": { "log": 0, "truncate": 0, "snapshot": 0 } })
        };
        check(check_replica, status(100_001), &[]);
        let expected = "replica r1 has 100001 log entries that are not applied yet";
        check(check_replica, status(100_002), &[(false, expected)]);
    }

    #[test]
    fn different_digests_are_reported() {
        let nodes = |digests: [Option<&str>; 3]| {
            let node =
                |digest| json!({ "node": "a", "digest": digest, "history": null, "adds_up": null });
            json!({ "at": "1:1", "equal": false, "nodes": digests.map(node) })
        };
        check(check_digests, nodes([Some("a"), Some("a"), None]), &[]);
        check(
            check_digests,
            nodes([Some("a"), Some("b"), None]),
            &[(true, "replicas have diverged")],
        );
    }
}
