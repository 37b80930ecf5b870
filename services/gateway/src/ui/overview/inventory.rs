//! Merges the endpoints, the memberships and the roster into one list of nodes with their health.

use api::replica::Role;
use diagnosis::{NodeReport, NodeStatus, Nodes, Readiness, Survey};
use erased::SortErased as _;

use crate::ui::format::{self, Tone};
use crate::ui::roster::RosterEntry;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Health {
    Healthy,
    /// The node responds but has a problem.
    Degraded,
    /// The node does not respond.
    Down,
    /// The gateway has no address for the node, and no other node reports it as down.
    Unknown,
}

impl Health {
    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Down => "down",
            Self::Unknown => "unknown",
        }
    }

    pub(super) const fn tone(self) -> Tone {
        match self {
            Self::Healthy => Tone::Good,
            Self::Degraded => Tone::Warning,
            Self::Down => Tone::Bad,
            Self::Unknown => Tone::Neutral,
        }
    }
}

/// An expected node.
#[derive(Clone, Debug)]
pub(super) struct Node<'a> {
    pub(super) service: &'a str,
    /// The node's name, or its address if the name is unknown.
    pub(super) name: String,
    pub(super) health: Health,
    /// The reason why the node is not healthy.
    pub(super) note: String,
    pub(super) report: Option<&'a NodeReport>,
    /// Only the roster lists the node, so an administrator can remove it.
    pub(super) is_forgettable: bool,
}

impl Node<'_> {
    /// Returns true if the node itself claims to be the leader or primary.
    pub(super) fn is_leader(&self) -> bool {
        match self.report.and_then(|report| report.status.as_ref()) {
            Some(NodeStatus::Coordinator(cluster)) => cluster.leader.as_ref() == Some(&self.name),
            Some(NodeStatus::Broker(cluster)) => cluster.leader.as_ref() == Some(&self.name),
            Some(NodeStatus::Replica(status)) => status.role == Role::Primary,
            None => false,
        }
    }

    pub(super) fn url(&self) -> &str {
        self.report.map_or("", |report| &report.target.url)
    }
}

/// Lists all nodes, sorted by name. `own_name` is the name of this gateway.
pub(super) fn list<'a>(
    survey: &'a Survey,
    roster: &[RosterEntry],
    own_name: &str,
) -> Vec<Node<'a>> {
    let reports = &survey.nodes;
    let members = members(reports);
    let mut nodes = Vec::new();
    for report in &reports.reports {
        let target = &report.target;
        let is_expected = target.endpoint.is_some() || roster.iter().any(|entry| entry.is(target));
        if is_expected && !reports.is_former_coordinator(report) {
            nodes.push(of_report(report, &members));
        }
    }
    let is_listed = |nodes: &[Node<'_>], service: &str, name: &str| {
        nodes.iter().any(|node| node.service == service && node.name == name)
    };
    for member in &members {
        if !is_listed(&nodes, member.service, member.name) {
            nodes.push(of_member(member));
        }
    }
    let has_report =
        |entry: &RosterEntry| reports.reports.iter().any(|report| entry.is(&report.target));
    for entry in roster.iter().filter(|entry| !has_report(entry)) {
        let service = diagnosis::SERVICES.into_iter().find(|service| *service == entry.service);
        if let Some(service) = service.filter(|service| !is_listed(&nodes, service, &entry.name)) {
            let member = Member { service, name: &entry.name, url: "", is_up: None };
            nodes.push(Node { is_forgettable: true, ..of_member(&member) });
        }
    }
    // This gateway is running, even if it is unregistered or cannot reach its advertised address.
    let own = nodes.iter().position(|node| node.service == "gateway" && node.name == own_name);
    let report = own.and_then(|index| nodes.remove(index).report);
    let note = failed_check(&survey.gateway.readiness);
    nodes.push(Node {
        service: "gateway",
        name: own_name.to_owned(),
        health: if note.is_some() { Health::Degraded } else { Health::Healthy },
        note: note.unwrap_or_default(),
        report,
        is_forgettable: false,
    });
    nodes.sort_erased_by(|a, b| format::natural_order(&a.name, &b.name));
    nodes
}

/// A member as the rest of its cluster sees it.
struct Member<'a> {
    service: &'static str,
    name: &'a str,
    url: &'a str,
    /// `None` if the cluster does not know, or the member has not joined yet.
    is_up: Option<bool>,
}

fn members(nodes: &Nodes) -> Vec<Member<'_>> {
    let mut members = Vec::new();
    for member in nodes.coordinator().into_iter().flat_map(|cluster| &cluster.members) {
        members.push(Member {
            service: "coordinator",
            name: if member.name.is_empty() { &member.id } else { &member.name },
            url: &member.client_url,
            is_up: if member.started { member.reachable } else { None },
        });
    }
    for broker in nodes.broker().into_iter().flat_map(|cluster| &cluster.brokers) {
        members.push(Member {
            service: "broker",
            name: if broker.name.is_empty() { &broker.id } else { &broker.name },
            url: &broker.client_url,
            is_up: if broker.awaited { None } else { Some(broker.up) },
        });
    }
    let statuses = nodes.served().filter_map(NodeReport::replica);
    for replica in statuses.flat_map(|status| &status.replicas) {
        members.push(Member {
            service: "replica",
            name: &replica.node,
            url: "",
            is_up: Some(replica.connected),
        });
    }
    members
}

fn of_report<'a>(report: &'a NodeReport, members: &[Member<'_>]) -> Node<'a> {
    let target = &report.target;
    let member = members.iter().filter(|member| member.service == target.service).find(|member| {
        target.name.as_ref().map_or(member.url == target.url, |name| name == member.name)
    });
    let address = target.url.split_once("://").map_or(&*target.url, |(_, address)| address);
    let name = target.name.as_deref().or(member.map(|member| member.name)).unwrap_or(address);
    let (health, note) = match (&report.unreachable, degradation(report, member)) {
        (Some(error), _) => (Health::Down, error.clone()),
        (None, Some(reason)) => (Health::Degraded, reason),
        (None, None) => (Health::Healthy, String::new()),
    };
    Node {
        service: target.service,
        name: name.to_owned(),
        health,
        note,
        report: Some(report),
        is_forgettable: health == Health::Down && target.endpoint.is_none() && member.is_none(),
    }
}

fn degradation(report: &NodeReport, member: Option<&Member<'_>>) -> Option<String> {
    let target = &report.target;
    if let Some(fault) = report.replica().and_then(|status| status.fault.clone()) {
        return Some(fault);
    }
    if let Some(failure) = failed_check(&report.readiness) {
        return Some(failure);
    }
    if member.is_some_and(|member| member.is_up == Some(false)) {
        return Some("its leader cannot reach it".to_owned());
    }
    match &target.endpoint {
        Some(endpoint) if !target.is_in_rotation() => {
            let cause = endpoint.last_failure.as_deref().unwrap_or("requests failed");
            Some(format!("ejected by the gateway: {cause}"))
        }
        // Coordinators do not register, and a gateway need not be configured with all of them.
        None if target.service != "coordinator" => {
            Some("not registered in the coordinator".to_owned())
        }
        _ => None,
    }
}

fn failed_check(readiness: &Readiness) -> Option<String> {
    let check = readiness.checks.iter().find(|check| !check.ok && !check.is_about_groups())?;
    Some(format!("{}: {}", check.name, check.reason.as_deref().unwrap_or("failed")))
}

fn of_member<'a>(member: &Member<'_>) -> Node<'a> {
    let (health, note) = match member.is_up {
        Some(false) => (Health::Down, "its leader cannot reach it"),
        Some(true) => (Health::Unknown, "its leader reaches it, but it is not an endpoint"),
        None => (Health::Unknown, "it has not joined, or its address is unknown"),
    };
    let service = member.service;
    let name = member.name.to_owned();
    Node { service, name, health, note: note.to_owned(), report: None, is_forgettable: false }
}
