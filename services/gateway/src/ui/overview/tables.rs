//! The table of nodes of each service.

use api::coordinator::MemberRole;
use api::replica::{ReplicationStatus, Role};
use diagnosis::{NodeReport, Nodes};
use maud::{Html, html};

use super::inventory::{Health, Node};
use crate::ui::format;

pub(super) fn coordinators(reports: &Nodes, nodes: &[Node<'_>]) -> Html {
    let cluster = reports.coordinator();
    let header = html! { th { "Role" } th.number { "Applied" } th.number { "Lag (entries)" } th.number { "Log size" } };
    let cells = |node: &Node<'_>| {
        let member = cluster
            .and_then(|cluster| cluster.members.iter().find(|member| member.name == node.name));
        // Only a member itself knows its applied index and the size of its log.
        let own = node.report.and_then(NodeReport::coordinator);
        let own = own.and_then(|view| view.members.iter().find(|member| member.name == node.name));
        // The last known role of a node that is down would mislead.
        let running_member = if node.health == Health::Down { None } else { member };
        let role = running_member.map(|member| match member.role {
            MemberRole::Leader => "leader",
            MemberRole::Follower => "follower",
            MemberRole::Learner => "learner",
        });
        html! {
            td { (role.unwrap_or("–")) }
            td.number { (format::maybe(own.and_then(|own| own.applied_index), format::count)) }
            td.number { (format::maybe(member.and_then(|member| member.lag_entries), format::count)) }
            td.number { (format::maybe(own.and_then(|own| own.disk_bytes), format::bytes)) }
        }
    };
    html! {
        @if let Some(cluster) = cluster {
            dl {
                (format::fact("Leader", &html! { (cluster.leader.as_deref().unwrap_or("none")) }))
                (format::fact("Term", &html! { (cluster.term) }))
                (format::fact("Revision", &html! { (format::count(cluster.revision)) }))
                (format::fact("Keys", &html! { a href="/ui/keys" { (format::count(cluster.keys)) } }))
                (format::fact("Leases", &html! { a href="/ui/leases" { (format::count(cluster.leases)) } }))
                (format::fact("Store size", &html! { (format::bytes(cluster.store_bytes)) " of " (format::bytes(cluster.quota_bytes)) }))
            }
        }
        (table("coordinator", nodes, &header, cells))
    }
}

pub(super) fn brokers(reports: &Nodes, nodes: &[Node<'_>]) -> Html {
    let cluster = reports.broker();
    // Each broker knows the lag in the groups that it leads.
    let lag = |name: &str| {
        let brokers =
            reports.served().filter_map(NodeReport::broker).flat_map(|cluster| &cluster.brokers);
        brokers
            .filter(|broker| broker.name == name)
            .filter_map(|broker| broker.lag_entries)
            .reduce(|a, b| a + b)
    };
    let header = html! { th.number { "Replicas" } th.number { "Preferred leader of" } th.number { "Lag (entries)" } th { "Zone" } };
    let cells = |node: &Node<'_>| {
        let broker = cluster
            .and_then(|cluster| cluster.brokers.iter().find(|broker| broker.name == node.name));
        html! {
            td.number {
                @if broker.is_some_and(|broker| broker.draining) { "draining, " }
                (format::maybe(broker, |broker| broker.replicas.to_string()))
            }
            td.number { (format::maybe(broker, |broker| broker.preferred.to_string())) }
            td.number { (format::maybe(lag(&node.name), format::count)) }
            td { (format::maybe(broker.filter(|broker| !broker.zone.is_empty()), |broker| broker.zone.clone())) }
        }
    };
    html! {
        @if let Some(cluster) = cluster {
            dl {
                (format::fact("Catalog leader", &html! { (cluster.leader.as_deref().unwrap_or("none")) }))
                (format::fact("Raft groups", &html! { (format::count(cluster.groups)) }))
                (format::fact("Reassignments", &html! { (format::count(cluster.moving)) }))
            }
        }
        (table("broker", nodes, &header, cells))
    }
}

pub(super) fn replicas(reports: &Nodes, nodes: &[Node<'_>]) -> Html {
    let lag_ms = |status: &ReplicationStatus| {
        if status.role == Role::Primary {
            return None;
        }
        // The primary's view of a replica takes precedence over the replica's own.
        let statuses = reports.served().filter_map(NodeReport::replica);
        let views = statuses.flat_map(|primary| &primary.replicas);
        let reported =
            views.filter(|replica| replica.node == status.node).find_map(|replica| replica.lag_ms);
        reported.or_else(|| status.primary.as_ref()?.lag_ms)
    };
    let header = html! {
        th { "Group" } th { "Role" } th.number { "Epoch" } th.number { "Applied" } th.number { "Committed" }
        th.number { "Lag" } th { "Digest" }
    };
    let cells = |node: &Node<'_>| {
        let status = node.report.and_then(NodeReport::replica);
        html! {
            td { (format::maybe(status, |status| status.group.clone())) }
            td { (status.map_or("–", |status| status.role.as_str())) }
            td.number { (format::maybe(status, |status| status.epoch.to_string())) }
            td.number { (format::maybe(status, |status| format::count(status.applied_index))) }
            td.number { (format::maybe(status, |status| format::count(status.commit_index))) }
            td.number { (format::maybe(status.and_then(lag_ms), |ms| format::seconds(ms as f64 / 1e3))) }
            td { code { (format::maybe(status, |status| status.digest.chars().take(12).collect())) } }
        }
    };
    table("replica", nodes, &header, cells)
}

pub(super) fn gateways(nodes: &[Node<'_>]) -> Html {
    table("gateway", nodes, &html! {}, |_| html! {})
}

/// The columns that all services have, around the `header` and `cells` of one service.
fn table(
    service: &str,
    nodes: &[Node<'_>],
    header: &Html,
    cells: impl Fn(&Node<'_>) -> Html,
) -> Html {
    let nodes: Vec<&Node<'_>> = nodes.iter().filter(|node| node.service == service).collect();
    if nodes.is_empty() {
        return Html::default();
    }
    html! {
        table.nodes {
            thead { tr { th { "Node" } th { "State" } (header) th { "Address" } th { "Version" } } }
            tbody {
                @for node in nodes {
                    tr {
                        td { (node.name) }
                        td { (format::badge(node.health.tone(), node.health.label())) }
                        (cells(node))
                        td { code { (node.url()) } }
                        td { (node.report.and_then(|report| report.version.as_deref()).unwrap_or("–")) }
                    }
                    @if !node.note.is_empty() {
                        tr.note { td colspan="11" { (node.note) @if node.is_forgettable { (forget_form(node)) } } }
                    }
                }
            }
        }
    }
}

fn forget_form(node: &Node<'_>) -> Html {
    html! {
        form method="post" action="/ui/nodes/forget" {
            input type="hidden" name="service" value=(node.service);
            input type="hidden" name="name" value=(node.name);
            button.danger aria-label={ "Forget " (node.name) } title="Stop expecting this node" { "Forget" }
        }
    }
}
