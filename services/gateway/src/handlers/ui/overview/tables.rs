//! The table of nodes of each service.

use api::coordinator::MemberRole;
use api::replica::{ReplicationStatus, Role};
use diagnosis::{NodeReport, Nodes};
use maud::{Markup, html};

use super::inventory::{Health, Node};
use crate::handlers::ui::show;

pub(super) fn coordinators(reports: &Nodes, nodes: &[Node<'_>]) -> Markup {
    let cluster = reports.coordinator();
    let header = html! { th { "Role" } th.number { "Applied" } th.number { "Lag (entries)" } th.number { "Log size" } };
    let cells = |node: &Node<'_>| {
        let member = cluster.and_then(|it| it.members.iter().find(|it| it.name == node.name));
        // Only a member itself knows its applied index and the size of its log.
        let own = node.report.and_then(NodeReport::coordinator);
        let own = own.and_then(|it| it.members.iter().find(|it| it.name == node.name));
        let role = member.filter(|_| node.health != Health::Down).map(|it| match it.role {
            MemberRole::Leader => "leader",
            MemberRole::Follower => "follower",
            MemberRole::Learner => "learner",
        });
        html! {
            td { (role.unwrap_or("–")) }
            td.number { (show::maybe(own.and_then(|it| it.applied_index), show::count)) }
            td.number { (show::maybe(member.and_then(|it| it.lag_entries), show::count)) }
            td.number { (show::maybe(own.and_then(|it| it.disk_bytes), show::bytes)) }
        }
    };
    html! {
        @if let Some(cluster) = cluster {
            dl {
                (show::fact("Leader", &html! { (cluster.leader.as_deref().unwrap_or("none")) }))
                (show::fact("Term", &html! { (cluster.term) }))
                (show::fact("Revision", &html! { (show::count(cluster.revision)) }))
                (show::fact("Keys", &html! { a href="/ui/keys" { (show::count(cluster.keys)) } }))
                (show::fact("Leases", &html! { a href="/ui/leases" { (show::count(cluster.leases)) } }))
                (show::fact("Store size", &html! { (show::bytes(cluster.store_bytes)) " of " (show::bytes(cluster.quota_bytes)) }))
            }
        }
        (table("coordinator", nodes, &header, cells))
    }
}

pub(super) fn brokers(reports: &Nodes, nodes: &[Node<'_>]) -> Markup {
    let cluster = reports.broker();
    // Each broker knows the lag in the groups that it leads.
    let lag = |name: &str| {
        let brokers = reports.served().filter_map(NodeReport::broker).flat_map(|it| &it.brokers);
        brokers.filter(|it| it.name == name).filter_map(|it| it.lag_entries).reduce(|a, b| a + b)
    };
    let header = html! { th.number { "Replicas" } th.number { "Preferred leader of" } th.number { "Lag (entries)" } th { "Zone" } };
    let cells = |node: &Node<'_>| {
        let broker = cluster.and_then(|it| it.brokers.iter().find(|it| it.name == node.name));
        html! {
            td.number {
                @if broker.is_some_and(|it| it.draining) { "draining, " }
                (show::maybe(broker, |it| it.replicas.to_string()))
            }
            td.number { (show::maybe(broker, |it| it.preferred.to_string())) }
            td.number { (show::maybe(lag(&node.name), show::count)) }
            td { (show::maybe(broker.filter(|it| !it.zone.is_empty()), |it| it.zone.clone())) }
        }
    };
    html! {
        @if let Some(cluster) = cluster {
            dl {
                (show::fact("Catalog leader", &html! { (cluster.leader.as_deref().unwrap_or("none")) }))
                (show::fact("Raft groups", &html! { (show::count(cluster.groups)) }))
                (show::fact("Reassignments", &html! { (show::count(cluster.moving)) }))
            }
        }
        (table("broker", nodes, &header, cells))
    }
}

pub(super) fn replicas(reports: &Nodes, nodes: &[Node<'_>]) -> Markup {
    let lag_ms = |status: &ReplicationStatus| {
        let all = reports.served().filter_map(NodeReport::replica).flat_map(|it| &it.replicas);
        let reported = all.filter(|it| it.node == status.node).find_map(|it| it.lag_ms);
        reported
            .or_else(|| status.primary.as_ref()?.lag_ms)
            .filter(|_| status.role != Role::Primary)
    };
    let header = html! {
        th { "Group" } th { "Role" } th.number { "Epoch" } th.number { "Applied" } th.number { "Committed" }
        th.number { "Lag" } th { "Digest" }
    };
    let cells = |node: &Node<'_>| {
        let status = node.report.and_then(NodeReport::replica);
        html! {
            td { (show::maybe(status, |it| it.group.clone())) }
            td { (status.map_or("–", |it| it.role.as_str())) }
            td.number { (show::maybe(status, |it| it.epoch.to_string())) }
            td.number { (show::maybe(status, |it| show::count(it.applied_index))) }
            td.number { (show::maybe(status, |it| show::count(it.commit_index))) }
            td.number { (show::maybe(status.and_then(lag_ms), |ms| show::seconds(ms as f64 / 1e3))) }
            td { code { (show::maybe(status, |it| it.digest.chars().take(12).collect())) } }
        }
    };
    table("replica", nodes, &header, cells)
}

pub(super) fn gateways(nodes: &[Node<'_>]) -> Markup {
    table("gateway", nodes, &html! {}, |_| html! {})
}

/// The columns that all services have, around the `header` and `cells` of one service.
fn table(
    service: &str,
    nodes: &[Node<'_>],
    header: &Markup,
    cells: impl Fn(&Node<'_>) -> Markup,
) -> Markup {
    let nodes: Vec<&Node<'_>> = nodes.iter().filter(|node| node.service == service).collect();
    if nodes.is_empty() {
        return html! { p.quiet { "This gateway knows no node of the service." } };
    }
    html! {
        table.nodes {
            thead { tr { th { "Node" } th { "State" } (header) th { "Address" } th { "Version" } } }
            tbody {
                @for node in nodes {
                    tr {
                        td { (node.name) }
                        td { (show::badge(node.health.tone(), node.health.label())) }
                        (cells(node))
                        td { code { (node.url()) } }
                        td { (node.report.and_then(|it| it.version.as_deref()).unwrap_or("–")) }
                    }
                    @if !node.note.is_empty() {
                        tr.note { td colspan="11" { (node.note) @if node.is_forgettable { (forget_form(node)) } } }
                    }
                }
            }
        }
    }
}

fn forget_form(node: &Node<'_>) -> Markup {
    html! {
        form method="post" action="/ui/nodes/forget" {
            input type="hidden" name="service" value=(node.service);
            input type="hidden" name="name" value=(node.name);
            button.danger aria-label={ "Forget " (node.name) } title="Stop expecting this node" { "Forget" }
        }
    }
}
