//! `quartet doctor`: looks for what usually goes wrong, and says what to do about it.
//!
//! It asks through the gateway, and then each node that the gateway knows. What nodes find themselves, such as
//! a clock that is wrong or a full disk, they say with their readiness.

mod conflicts;

use std::collections::BTreeSet;

use anyhow::bail;
use api::gateway::{AvailabilityList, EndpointHealth, EndpointView, UpstreamList};
use api::replica::{ReplicationStatus, Verification};
use api::{broker, coordinator};
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Session;
use crate::cluster::Service;
use crate::http::{Http, Request};
use crate::output::{Output, Table, count, say};
use conflicts::{conflict_kind, of_memberships, of_primaries};

/// A queue fuller than this, in percent, refuses messages soon.
const FULL_PERCENT: u64 = 90;
/// Messages older than this that nobody holds are waited for by nobody, in seconds.
const FORGOTTEN_SECONDS: f64 = 600.0;
/// A replica further behind than this loses more than anybody expects, in milliseconds.
const LAG_MS: u64 = 10_000;

/// The coordinator's cluster status through the gateway. etcd does not serve it.
const COORDINATOR_CLUSTER: &str = "/coordinator/v1/cluster";

/// Remedy for a gateway whose watch on the coordinator is lost.
const STALE_REMEDY: &str = "Restore the coordinator's quorum, and check coordinator.endpoints and \
                            the network between the gateway and the coordinators.";

/// Something that is not as it should be.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Finding {
    /// Something does not work, or will not when one more thing fails.
    grave: bool,
    what: String,
    /// What to do.
    then: String,
}

fn grave(what: impl Into<String>, then: &str) -> Finding {
    Finding { grave: true, what: what.into(), then: then.to_owned() }
}

fn hint(what: impl Into<String>, then: &str) -> Finding {
    Finding { grave: false, what: what.into(), then: then.to_owned() }
}

pub(crate) async fn run(session: &Session) -> anyhow::Result<()> {
    let upstreams: UpstreamList =
        session.http.json(Request::get(session.url(Service::Gateway, "/v1/upstreams"))).await?;
    let seen = Request::get(session.url(Service::Gateway, "/v1/availability"));
    let discovered: Vec<_> = endpoints(&upstreams).map(|(service, _)| service).collect();
    let mut findings = of_availability(&session.http.json(seen).await?, &discovered);
    findings.extend(of_upstreams(&upstreams));
    // An unresponsive coordinator makes each of these wait for a timeout.
    let (nodes, memberships, coordinators) = tokio::join!(
        Box::pin(of_nodes(session, &upstreams)),
        Box::pin(of_memberships(session, &upstreams)),
        Box::pin(look(session, COORDINATOR_CLUSTER, of_coordinators)),
    );
    if !nodes.iter().any(|finding| finding.then == STALE_REMEDY) {
        findings.extend(of_gateway(session).await);
    }
    findings.extend(nodes.into_iter().chain(memberships).chain(coordinators));
    findings.extend(look(session, "/broker/v1/cluster", of_brokers).await);
    findings.extend(look(session, "/broker/v1/queues", of_queues).await);
    findings.extend(look(session, "/broker/v1/topics", of_topics).await);
    // Only the primary knows of all.
    let mut replicas: Vec<(&str, ReplicationStatus)> = Vec::new();
    for (_, node) in endpoints(&upstreams).filter(|(service, _)| *service == "replica") {
        if let Ok(status) = session.http.json(Request::get(format!("{node}/v1/replication"))).await
        {
            findings.extend(of_replica(&status));
            replicas.push((node, status));
        }
    }
    findings.extend(of_primaries(&replicas));
    findings.extend(look(session, "/replica/v1/replication/verify", of_digests).await);
    findings.sort_by_key(|finding| !finding.grave);
    report(session.output, &findings)?;
    match findings.iter().filter(|finding| finding.grave).count() {
        0 => Ok(()),
        1 => bail!("found 1 error"),
        count => bail!("found {count} errors"),
    }
}

fn report(output: Output, findings: &[Finding]) -> anyhow::Result<()> {
    if output == Output::Json {
        return output.json(&findings);
    }
    if findings.is_empty() {
        say!("No problems found.");
        return Ok(());
    }
    let mut table = Table::new(["SEVERITY", "PROBLEM", "ACTION"]);
    for Finding { grave, what, then } in findings {
        let weight = if *grave { "error" } else { "warning" };
        table.row([weight.to_owned(), what.clone(), then.clone()]);
    }
    table.print();
    Ok(())
}

/// What one answer tells. That a service has no nodes is told by [`of_availability`].
async fn look<T: DeserializeOwned>(
    session: &Session,
    path: &str,
    judge: fn(&T) -> Vec<Finding>,
) -> Vec<Finding> {
    let request = Request::get(session.url(Service::Gateway, path));
    match session.http.send(request).await {
        Ok(answer) => match answer.parse() {
            Ok(answer) => judge(&answer),
            Err(error) => {
                vec![hint(
                    format!("{path}: {error}"),
                    "Use the same version of the CLI as of the services.",
                )]
            }
        },
        Err(error) if error.to_string().contains("no-endpoint") => Vec::new(),
        Err(error) if error.status == Some(404) && path == COORDINATOR_CLUSTER => Vec::new(),
        Err(error) => vec![grave(format!("{path}: {error}"), "Check the log of that service.")],
    }
}

/// Reports services that are down or were never discovered. The gateway samples availability once a
/// second, so a service in `discovered` may not be in `list` yet.
fn of_availability(list: &AvailabilityList, discovered: &[&str]) -> Vec<Finding> {
    let away = list.services.iter().filter(|service| !service.available);
    let away = away.map(|view| {
        let since = view.last_outages.first().map(|outage| format!(" since {}", outage.from));
        let what = format!("{}: no node is available{}", view.service, since.unwrap_or_default());
        grave(what, "Start its nodes, or check their logs.")
    });
    let is_known = |service: &str| {
        discovered.contains(&service) || list.services.iter().any(|view| view.service == service)
    };
    let missing = ["coordinator", "broker", "replica"].into_iter().filter(|name| !is_known(name));
    let missing = missing.map(|service| {
        let what = format!("{service}: the gateway has not discovered any node");
        hint(what, "If you use this service, check its coordinator.endpoints setting.")
    });
    away.chain(missing).collect()
}

fn of_upstreams(list: &UpstreamList) -> Vec<Finding> {
    let endpoints = list.upstreams.iter().flat_map(|upstream| &upstream.endpoints);
    let ejected = endpoints.filter(|endpoint| endpoint.health == EndpointHealth::Ejected);
    let finding = |endpoint: &EndpointView| {
        let why = endpoint.last_failure.as_deref().unwrap_or("requests failed");
        let what = format!("the gateway ejected {}: {why}", endpoint.endpoint);
        match conflict_kind(why) {
            Some(kind) => grave(what, kind.remedy()),
            None => {
                grave(what, "Start that node, or check its log. Traffic resumes automatically.")
            }
        }
    };
    ejected.map(finding).collect()
}

/// The nodes of services, without what only routes lead to.
fn endpoints(list: &UpstreamList) -> impl Iterator<Item = (&str, &str)> {
    let services = list.upstreams.iter().filter(|upstream| !upstream.service.contains(':'));
    let nodes = services.flat_map(|upstream| {
        let endpoints = upstream.endpoints.iter();
        endpoints.map(|endpoint| (upstream.service.as_str(), endpoint.endpoint.as_str()))
    });
    // A node is listed twice if it is both configured and rejected.
    nodes.collect::<BTreeSet<_>>().into_iter()
}

/// `/readyz` in JSON.
#[derive(Deserialize)]
struct Readiness {
    checks: Vec<Check>,
}

#[derive(Deserialize)]
struct Check {
    name: String,
    ok: bool,
    reason: Option<String>,
    notice: bool,
}

#[derive(Deserialize)]
struct Version {
    version: String,
}

async fn readiness(session: &Session, url: String) -> Option<Readiness> {
    let request = Request::get(url).header("accept", "application/json");
    // A 503 has the same body as a 200.
    match session.http.send(request).await {
        Ok(answer) => answer.parse().ok(),
        Err(error) => error.answer.and_then(|body| serde_json::from_slice(&body).ok()),
    }
}

/// Checks the gateway in use, which a stale or empty registry may not list.
async fn of_gateway(session: &Session) -> Option<Finding> {
    let readiness = readiness(session, session.url(Service::Gateway, "/readyz?verbose")).await?;
    let mut checks = readiness.checks.into_iter();
    let stale = checks.find(|check| check.name == "coordinator_watch" && !check.ok)?;
    Some(grave(format!("gateway: {}", stale.reason.unwrap_or_default()), STALE_REMEDY))
}

async fn of_nodes(session: &Session, list: &UpstreamList) -> Vec<Finding> {
    let listed = list.upstreams.iter().flat_map(|upstream| &upstream.endpoints);
    let conflicts: Vec<&str> = listed
        .filter_map(|endpoint| endpoint.last_failure.as_deref())
        .filter(|reason| conflict_kind(reason).is_some())
        .collect();
    let asked = endpoints(list).map(async |(_, node)| {
        let (answer, version) = tokio::join!(
            readiness(session, format!("{node}/readyz?verbose")),
            session.http.json::<Version>(Request::get(format!("{node}/version"))),
        );
        let mut findings = answer
            .map_or_else(Vec::new, |answer: Readiness| of_readiness(node, answer, &conflicts));
        findings.extend(is_open(node).await);
        (findings, version.ok())
    });
    let (findings, versions): (Vec<_>, Vec<_>) = join_all(asked).await.into_iter().unzip();
    let versions: BTreeSet<String> = versions.into_iter().flatten().map(|it| it.version).collect();
    let mixed = (1 < versions.len()).then(|| {
        let versions: Vec<String> = versions.into_iter().collect();
        let what = format!("nodes run different versions: {}", versions.join(", "));
        hint(what, "Finish the rolling upgrade.")
    });
    findings.into_iter().flatten().chain(mixed).collect()
}

/// Omits checks that repeat one of `conflicts`, which [`of_upstreams`] reports.
fn of_readiness(node: &str, readiness: Readiness, conflicts: &[&str]) -> Vec<Finding> {
    let is_listed = |check: &Check| {
        conflicts.iter().any(|it| check.reason.as_ref().is_some_and(|reason| reason.contains(it)))
    };
    let failed = readiness.checks.into_iter().filter(|check| !check.ok && !is_listed(check));
    let finding = |Check { name, reason, notice, .. }: Check| {
        let what = format!("{node}, {name}: {}", reason.unwrap_or_default());
        if let Some(kind) = conflict_kind(&what) {
            return grave(what, kind.remedy());
        }
        match name.as_str() {
            "coordinator_watch" => grave(what, STALE_REMEDY),
            _ if notice => hint(what, "Fix the reported cause; the node's log has details."),
            _ => grave(what, "Fix the reported cause; the node's log has details."),
        }
    };
    failed.map(finding).collect()
}

/// Whether whoever reaches a node from elsewhere may do everything there.
async fn is_open(node: &str) -> Option<Finding> {
    let host = node.split("://").nth(1)?;
    if ["127.", "localhost", "[::1]"].iter().any(|local| host.starts_with(local)) {
        return None;
    }
    Http::default().send(Request::get(format!("{node}/metrics"))).await.ok()?;
    let what = format!("{node} accepts unauthenticated requests");
    Some(hint(what, "Create tokens with `quartet token new` and set auth.tokens_file."))
}

fn of_coordinators(cluster: &coordinator::Cluster) -> Vec<Finding> {
    let mut findings = Vec::new();
    if cluster.leader.is_none() {
        let then = "Start a majority of its members.";
        findings.push(grave("the coordinator has no leader", then));
    }
    let voters =
        cluster.members.iter().filter(|m| m.role != coordinator::MemberRole::Learner).count();
    if voters > 0 && voters.is_multiple_of(2) {
        let what =
            format!("{voters} voting coordinators tolerate no more failures than {}", voters - 1);
        findings.push(hint(what, "Add a member with `quartet coordinator add`."));
    }
    for member in cluster.members.iter().filter(|member| member.reachable == Some(false)) {
        let what = format!("coordinator {} is unreachable", member.name);
        findings.push(grave(what, "Restart it, or remove it with `quartet coordinator rm`."));
    }
    if cluster.quota_bytes * 8 / 10 < cluster.store_bytes {
        let what = format!(
            "the coordinator uses {} of its {}-byte quota",
            cluster.store_bytes, cluster.quota_bytes
        );
        findings.push(grave(
            what,
            "Run `quartet coordinator compact`, delete keys, or raise the quota.",
        ));
    }
    findings
}

fn of_brokers(cluster: &broker::Cluster) -> Vec<Finding> {
    let away = cluster.brokers.iter().filter(|broker| !broker.up && !broker.awaited);
    let mut findings: Vec<Finding> = away
        .map(|broker| {
            let what = format!("broker {} is down", broker.name);
            grave(what, "Restart it, or move its replicas with `quartet broker drain`.")
        })
        .collect();
    if cluster.leader.is_none() {
        findings
            .push(grave("the broker catalog has no leader", "Start a majority of the brokers."));
    }
    findings
}

fn of_queues(list: &broker::QueueList) -> Vec<Finding> {
    let mut findings = Vec::new();
    let dead: BTreeSet<&str> =
        list.queues.iter().filter_map(|queue| queue.config.dead_letter.as_deref()).collect();
    for broker::QueueView { name, config, stats, .. } in &list.queues {
        let fill = |used: u64, most: Option<u64>| most.map_or(0, |most| used * 100 / most.max(1));
        let fullest = fill(stats.messages, config.capacity.messages)
            .max(fill(stats.bytes, config.capacity.bytes));
        let is_forgotten = stats.in_flight == 0
            && 0 < stats.ready
            && stats.oldest_age_seconds.is_some_and(|age| FORGOTTEN_SECONDS < age);
        if FULL_PERCENT <= fullest {
            let what = format!("queue {name} is {fullest}% full");
            findings.push(grave(what, "Add consumers, or raise its capacity before it overflows."));
        }
        if dead.contains(name.as_str()) {
            if 0 < stats.messages {
                let what = format!("queue {name} holds {}", count(stats.messages, "dead letter"));
                findings.push(hint(
                    what,
                    "Inspect them with `quartet queue peek`; retry them with `quartet queue redrive`.",
                ));
            }
        } else if is_forgotten {
            let what = format!(
                "queue {name} has {} and no active consumer",
                count(stats.ready, "message")
            );
            findings.push(hint(what, "Start its consumers, or purge it."));
        }
    }
    findings
}

fn of_topics(list: &broker::TopicList) -> Vec<Finding> {
    let grows =
        list.topics.iter().filter(|topic| topic.retention.is_unlimited() && !topic.compact_by_key);
    let names: Vec<&str> = grows.map(|topic| topic.name.as_str()).collect();
    if names.is_empty() {
        return Vec::new();
    }
    let what = format!("topics without a retention limit: {}", names.join(", "));
    vec![hint(what, "Set one with `quartet topic create TOPIC --retention-seconds N`.")]
}

fn of_replica(status: &ReplicationStatus) -> Vec<Finding> {
    let mut findings: Vec<Finding> = status
        .fault
        .iter()
        .map(|fault| {
            grave(
                format!("replica {}: {fault}", status.node),
                "Fix the reported cause; the node's log has details.",
            )
        })
        .collect();
    for replica in &status.replicas {
        if !replica.connected {
            let what = format!("replica {} is disconnected from the primary", replica.node);
            findings.push(grave(what, "Start it, or check its log. It catches up automatically."));
        } else if replica.lag_ms.is_some_and(|lag| LAG_MS < lag) {
            let what = format!(
                "replica {} lags by {} s",
                replica.node,
                replica.lag_ms.unwrap_or(0) / 1_000
            );
            findings.push(hint(
                what,
                "Check its disk and network throughput, or reduce the write rate.",
            ));
        }
    }
    findings
}

fn of_digests(verified: &Verification) -> Vec<Finding> {
    let said: BTreeSet<_> = verified.nodes.iter().filter_map(|node| node.digest.as_ref()).collect();
    if said.len() < 2 {
        return Vec::new();
    }
    vec![grave(
        "replicas have diverged",
        "Run `quartet replica verify` to find the node; it resyncs automatically.",
    )]
}

#[cfg(test)]
mod tests {
    use client::etcd::RejectionKind;
    use serde_json::json;

    use super::*;

    #[track_caller]
    fn check<T: DeserializeOwned>(
        judge: fn(&T) -> Vec<Finding>,
        answer: serde_json::Value,
        expected: &[(bool, &str)],
    ) {
        let found = judge(&serde_json::from_value(answer).unwrap());
        let told: Vec<_> = found.iter().map(|it| (it.grave, it.what.as_str())).collect();
        assert_eq!(told, expected);
    }

    #[test]
    fn a_service_that_is_gone_is_grave_and_one_that_never_was_is_not() {
        let view = |service: &str, outages: &[&str]| {
            let outages: Vec<_> =
                outages.iter().map(|from| json!({ "from": from, "until": null })).collect();
            json!({ "service": service, "available": outages.is_empty(), "availability": 1.0, "mtbf_seconds": null,
                "mttr_seconds": null, "observed_seconds": 9.0, "outages": outages.len(), "last_outages": outages })
        };
        let services = [view("broker", &["2026-01-31T12:00:00Z"]), view("coordinator", &[])];
        check(
            |list| of_availability(list, &[]),
            json!({ "services": services }),
            &[
                (true, "broker: no node is available since 2026-01-31T12:00:00Z"),
                (false, "replica: the gateway has not discovered any node"),
            ],
        );
    }

    #[test]
    fn discovered_service_without_availability_sample_is_not_reported() {
        check(
            |list| of_availability(list, &["coordinator", "broker"]),
            json!({ "services": [] }),
            &[(false, "replica: the gateway has not discovered any node")],
        );
    }

    #[test]
    fn coordinators_that_bear_no_failure_are_told() {
        let member = |name: &str, reachable| json!({ "id": "1", "name": name, "role": "follower", "client_url": "", "reachable": reachable });
        let cluster = |leader: Option<&str>, members: Vec<serde_json::Value>, store: u64| {
            json!({ "cluster_id": "1", "leader": leader, "term": 1, "revision": 1, "compact_revision": 0, "keys": 0, "leases": 0,
                "store_bytes": store, "quota_bytes": 100, "members": members })
        };
        let three = || vec![member("a", true), member("b", true), member("c", true)];
        check(of_coordinators, cluster(Some("a"), three(), 10), &[]);
        check(
            of_coordinators,
            cluster(None, three(), 90),
            &[
                (true, "the coordinator has no leader"),
                (true, "the coordinator uses 90 of its 100-byte quota"),
            ],
        );
        check(
            of_coordinators,
            cluster(Some("a"), vec![member("a", true), member("b", false)], 10),
            &[
                (false, "2 voting coordinators tolerate no more failures than 1"),
                (true, "coordinator b is unreachable"),
            ],
        );
    }

    #[test]
    fn queues_that_are_full_or_forgotten_are_told() {
        let queue = |name: &str, config: serde_json::Value, messages: u64, age: f64| {
            json!({ "name": name, "config": config, "created_at": "", "stats": {
                "messages": messages, "bytes": 0, "ready": messages, "in_flight": 0, "delayed": 0, "by_priority": [],
                "oldest_age_seconds": age, "sent": 0, "acked": 0, "redelivered": 0, "dead_lettered": 0, "expired": 0,
                "discarded": 0, "refused": 0 } })
        };
        let queues = json!({ "queues": [
            queue("busy", json!({ "dead_letter": "dead", "capacity": { "messages": 10 } }), 9, 1.0),
            queue("dead", json!({}), 2, 9e9),
            queue("old", json!({}), 3, 9e9),
            queue("new", json!({}), 3, 1.0),
        ] });
        check(
            of_queues,
            queues,
            &[
                (true, "queue busy is 90% full"),
                (false, "queue dead holds 2 dead letters"),
                (false, "queue old has 3 messages and no active consumer"),
            ],
        );
    }

    #[test]
    fn rejections_and_stale_gateway_data_are_errors_with_their_own_remedy() {
        let notice =
            |name, reason| json!({ "name": name, "ok": false, "reason": reason, "notice": true });
        let checks = json!({ "checks": [
            notice("clusters", "broker http://b: conflicting cluster: listed"),
            notice("coordinator_watch", "stale since noon"),
            notice("registration", "duplicate node name: gateway-1"),
        ] });
        let readiness = serde_json::from_value(checks).unwrap();
        let expected = [
            grave("g, coordinator_watch: stale since noon", STALE_REMEDY),
            grave(
                "g, registration: duplicate node name: gateway-1",
                RejectionKind::DuplicateName.remedy(),
            ),
        ];
        assert_eq!(of_readiness("g", readiness, &["conflicting cluster: listed"]), expected);
    }

    #[test]
    fn replicas_that_differ_are_told() {
        let nodes = |digests: [Option<&str>; 3]| {
            let node =
                |digest| json!({ "node": "a", "digest": digest, "history": null, "adds_up": null });
            json!({ "at": "1:1", "equal": false, "nodes": digests.map(node) })
        };
        check(of_digests, nodes([Some("a"), Some("a"), None]), &[]);
        check(of_digests, nodes([Some("a"), Some("b"), None]), &[(true, "replicas have diverged")]);
    }
}
