//! Checks of individual nodes. A node detects problems such as a wrong clock or a full disk itself,
//! and reports them with its readiness.

use std::collections::BTreeSet;

use crate::conflict::conflict_kind;
use crate::{Check, Finding, GatewayState, Nodes, Readiness};

/// Remedy for a gateway whose watch on the coordinator is lost.
const STALE_REMEDY: &str = "Restore the coordinator's quorum, and check coordinator.endpoints and \
                            the network between the gateway and the coordinators.";

pub(crate) fn check_nodes(
    gateway: &GatewayState,
    nodes: &Nodes,
    unauthenticated: &[String],
) -> Vec<Finding> {
    let listed = gateway.upstreams.upstreams.iter().flat_map(|upstream| &upstream.endpoints);
    let conflicts: Vec<&str> = listed
        .filter_map(|endpoint| endpoint.last_failure.as_deref())
        .filter(|reason| conflict_kind(reason).is_some())
        .collect();
    let mut findings = Vec::new();
    let mut versions = BTreeSet::new();
    let mut checks = Vec::new();
    for report in nodes.reports.iter().filter(|report| report.target.endpoint.is_some()) {
        let url = &report.target.url;
        findings.extend(check_readiness(url, &report.readiness, &conflicts));
        let service = report.target.service;
        checks.extend(report.readiness.checks.iter().map(|check| (service, url.as_str(), check)));
        if unauthenticated.contains(url) {
            findings.push(Finding::warning(
                format!("{url} accepts unauthenticated requests"),
                "Create tokens with `quartet token new` and set auth.tokens_file.",
            ));
        }
        if let Some(version) = report.version.as_deref() {
            versions.insert(version);
        }
    }
    if !nodes.reports.iter().any(|report| report.target.service == "gateway") {
        findings.extend(check_unlisted_gateway(&gateway.readiness));
    }
    findings.extend(super::groups::check_groups(&checks));
    findings.extend(super::archiver::check_archivers(&checks));
    if versions.len() > 1 {
        let problem =
            format!("nodes run different versions: {}", Vec::from_iter(versions).join(", "));
        findings.push(Finding::warning(problem, "Finish the rolling upgrade."));
    }
    if !findings.iter().any(|finding| finding.then == STALE_REMEDY) {
        findings.splice(0..0, check_gateway(&gateway.readiness));
    }
    findings
}

/// Checks the gateway in use, which a stale or empty registry may not list.
fn check_gateway(readiness: &Readiness) -> Option<Finding> {
    let stale =
        readiness.checks.iter().find(|check| check.name == "coordinator_watch" && !check.ok)?;
    let problem = format!("gateway: {}", stale.reason.as_deref().unwrap_or_default());
    Some(Finding::error(problem, STALE_REMEDY))
}

/// Checks the definitions and keys of a gateway that has no coordinator to register in.
fn check_unlisted_gateway(readiness: &Readiness) -> Vec<Finding> {
    let mut checks = readiness.checks.clone();
    checks.retain(|check| {
        ["datacenters", "definitions", "jwks", "routes_file", "service_token", "unregistered"]
            .contains(&&*check.name)
    });
    check_readiness("gateway", &Readiness { checks }, &[])
}

/// Omits checks that repeat one of `conflicts`, which are reported as ejected endpoints.
fn check_readiness(node: &str, readiness: &Readiness, conflicts: &[&str]) -> Vec<Finding> {
    let is_listed = |check: &Check| {
        let Some(reason) = &check.reason else { return false };
        conflicts.iter().any(|conflict| reason.contains(conflict))
    };
    let failed = readiness
        .checks
        .iter()
        .filter(|check| !check.ok && !is_listed(check) && !check.is_about_groups())
        .filter(|check| {
            ![crate::trace_export::CHECK, super::archiver::CHECK].contains(&&*check.name)
        });
    let finding = |Check { name, reason, notice, .. }: &Check| {
        let problem = format!("{node}, {name}: {}", reason.as_deref().unwrap_or_default());
        if let Some(kind) = conflict_kind(&problem) {
            return Finding::error(problem, kind.remedy());
        }
        let remedy = remedy(name);
        match name.as_str() {
            "coordinator_watch" | "damage" | "jobs" => Finding::error(problem, remedy),
            _ if *notice => Finding::warning(problem, remedy),
            _ => Finding::error(problem, remedy),
        }
    };
    failed.map(finding).collect()
}

fn remedy(check: &str) -> &'static str {
    match check {
        "caught_up" => {
            "Wait before you stop another broker. `quartet broker copy-limit` changes the rate."
        }
        "copy_progress" => {
            "Wait for the copy to finish before you stop another node of this service."
        }
        "coordinator_watch" => STALE_REMEDY,
        "damage" => {
            "Check the disk. If the damage is not repaired, see docs/reference/runbooks/corruption.md."
        }
        "definitions" => {
            "Replace or delete them. GET /v1/routes and GET /v1/methods show the errors."
        }
        "discarded_messages" => {
            "Fix the consumers, and set a dead-letter queue or bind one to the dead-letter exchange. \
             This warning ends 5 minutes after the last discarded message."
        }
        "disk" => "Free space on the disk, or repair it. The node recovers by itself.",
        "jobs" => {
            "Fix the reported cause; the job retries by itself. Restart the node if it hangs."
        }
        "jwks" => {
            "Check that the gateway can reach the issuer. The route's dashboard page has the error."
        }
        "live_link_drops" => {
            "Check that broker and the network to it, or connect busy publishers and their \
             subscribers to the same broker. This warning ends 5 minutes after the last dropped message."
        }
        "lost_messages" => {
            "Fix the reported cause. This warning ends 5 minutes after the last lost message."
        }
        "retention_losses" => {
            "Start or add consumers, raise the topic's retention, or delete an unused subscription. \
             This warning ends 5 minutes after the last deleted message."
        }
        "routes_file" => "Correct the file; the gateway's log has the error. It reloads by itself.",
        "service_token" => {
            "Give service_token_file a token that the brokers know, with the role `admin` for `quartet.rpc`."
        }
        crate::unregistered::CHECK => crate::unregistered::REMEDY,
        "slow_subscribers" => {
            "The broker's log has the name and address of a NATS subscriber. Share the subscriber's \
             work in a queue group, raise live.max_pending_bytes, or let it read a topic. \
             This warning ends 5 minutes after the last disconnect."
        }
        "suspension" => {
            "Copy the expired data that you need, and then run `quartet broker resume`."
        }
        "quorum" => {
            "Check that a majority of the members runs and can reach this node in both directions."
        }
        _ => "Fix the reported cause; the node's log has details.",
    }
}

#[cfg(test)]
mod tests {
    use client::etcd::RejectionKind;
    use serde_json::json;

    use super::*;

    #[test]
    fn rejections_stalled_jobs_and_stale_data_are_errors_with_their_own_remedy() {
        let notice =
            |name, reason| json!({ "name": name, "ok": false, "reason": reason, "notice": true });
        let checks = json!({ "checks": [
            notice("clusters", "broker http://b: conflicting cluster: listed"),
            notice("coordinator_watch", "stale since noon"),
            notice("groups_corrupt", "reported once for all nodes"),
            notice("jobs", "compaction hangs"),
            notice("registration", "duplicate node name: gateway-1"),
        ] });
        let readiness = serde_json::from_value(checks).unwrap();
        let expected = [
            Finding::error("g, coordinator_watch: stale since noon", STALE_REMEDY),
            Finding::error("g, jobs: compaction hangs", remedy("jobs")),
            Finding::error(
                "g, registration: duplicate node name: gateway-1",
                RejectionKind::DuplicateName.remedy(),
            ),
        ];
        assert_eq!(check_readiness("g", &readiness, &["conflicting cluster: listed"]), expected);
    }

    #[test]
    fn notices_of_gateway_without_coordinator_are_reported() {
        let mut gateway = GatewayState::of_service("broker", &[]);
        let reason = Some("invalid".to_owned());
        let check = Check { name: "routes_file".to_owned(), ok: false, reason, notice: true };
        gateway.readiness.checks.push(check);
        let expected = [Finding::warning("gateway, routes_file: invalid", remedy("routes_file"))];
        assert_eq!(check_nodes(&gateway, &Nodes::default(), &[]), expected);
    }
}
