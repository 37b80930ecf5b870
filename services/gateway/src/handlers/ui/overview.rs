//! All services at a glance: their nodes, who leads, and how far each is.

use api::coordinator::{Cluster as Coordinators, MemberRole};
use api::replica::{ReplicationStatus, Role};
use api::{broker, gateway::EndpointHealth};
use axum::response::Response;
use maud::{Markup, html};

use super::map::{Dot, Health, map};
use super::page::{Ended, live, page as paged};
use super::show;
use super::visitor::{Node, Visitor};

pub(super) async fn page(visitor: Visitor, ended: Ended) -> Response {
    let (coordinators, brokers, replicas) = tokio::join!(
        visitor.ask_each::<Coordinators>("coordinator", "/v1/cluster"),
        visitor.ask_each::<broker::Cluster>("broker", "/v1/cluster"),
        visitor.ask_each::<ReplicationStatus>("replica", "/v1/replication"),
    );
    let coordinators = named(coordinators, coordinator_name);
    let (brokers, replicas) = (named(brokers, |_, _| None), named(replicas, |_, _| None));
    // Whoever leads knows most of the others.
    let known =
        |cluster: &&Coordinators| cluster.members.iter().filter(|m| m.reachable.is_some()).count();
    let coordinator = said(&coordinators).max_by_key(known);
    let broker = said(&brokers).max_by_key(|cluster| cluster.revision);
    let dots = [
        dots(&coordinators, |cluster, name| cluster.leader.as_deref() == Some(name), |_| None),
        dots(&brokers, |cluster, name| cluster.leader.as_deref() == Some(name), |_| None),
        dots(&replicas, |status, _| status.role == Role::Primary, |status| status.fault.clone()),
    ];
    let [c, b, r] = &dots;
    let services = [("coordinator", &c[..]), ("broker", &b[..]), ("replica", &r[..])];
    let picture = html! {
        (map(&visitor.dashboard.node, &services))
        p.quiet { "A ring marks the leader or primary. " a href="/ui/upstreams" { "View upstream health" } }
    };
    let main = html! {
        h1 { "Overview" }
        (live("map", "Nodes", &picture))
        (live("coordinator", "Coordinator", &coordinator.map_or_else(|| silent(&coordinators), coordinators_table)))
        (live("broker", "Broker", &broker.map_or_else(|| silent(&brokers), |broker| brokers_table(broker, &brokers))))
        (live("replica", "Replica", &replicas_table(&replicas)))
    };
    paged("Overview", &ended, &main)
}

fn said<T>(nodes: &[Node<T>]) -> impl Iterator<Item = &T> {
    nodes.iter().filter_map(|node| node.said.as_ref().ok())
}

/// Sorted by name. Who is not registered is known by what it says itself.
fn named<T>(mut nodes: Vec<Node<T>>, name_of: impl Fn(&T, &str) -> Option<String>) -> Vec<Node<T>> {
    for Node { endpoint, said } in &mut nodes {
        let said = said.as_ref().ok();
        let own = || said.and_then(|said| name_of(said, &endpoint.endpoint));
        endpoint.instance = endpoint.instance.take().or_else(own);
    }
    nodes.sort_by(|one, other| name(one).cmp(name(other)));
    nodes
}

fn coordinator_name(cluster: &Coordinators, endpoint: &str) -> Option<String> {
    let member = cluster.members.iter().find(|member| member.client_url == endpoint)?;
    Some(member.name.clone())
}

/// By the name of its registration, else by its address.
fn name<T>(node: &Node<T>) -> &str {
    let address = node.endpoint.endpoint.split("://").last().unwrap_or_default();
    node.endpoint.instance.as_deref().unwrap_or(address)
}

fn dots<T>(
    nodes: &[Node<T>],
    leads: impl Fn(&T, &str) -> bool,
    fault: impl Fn(&T) -> Option<String>,
) -> Vec<Dot> {
    let dot = |node: &Node<T>| {
        let name = name(node);
        let ejected = node.endpoint.health == EndpointHealth::Ejected;
        let (leads, health, note) = match &node.said {
            Err(why) => (false, Health::Silent, why.clone()),
            Ok(said) => match fault(said) {
                Some(fault) => (leads(said, name), Health::Ill, fault),
                None if ejected => {
                    (leads(said, name), Health::Ill, "Ejected by the gateway.".to_owned())
                }
                None => (leads(said, name), Health::Well, String::new()),
            },
        };
        Dot { name: name.to_owned(), leads, health, note }
    };
    nodes.iter().map(dot).collect()
}

fn silent<T>(nodes: &[Node<T>]) -> Markup {
    html! {
        @if nodes.is_empty() { p.quiet { "This gateway has no endpoints for the service." } }
        @for node in nodes {
            @if let Err(why) = &node.said { p.problem { (name(node)) ": " (why) } }
        }
    }
}

fn coordinators_table(cluster: &Coordinators) -> Markup {
    html! {
        dl {
            (show::fact("Leader", &html! { (cluster.leader.as_deref().unwrap_or("none")) }))
            (show::fact("Term", &html! { (cluster.term) }))
            (show::fact("Revision", &html! { (show::count(cluster.revision)) }))
            (show::fact("Keys", &html! { (show::count(cluster.keys)) }))
            (show::fact("Leases", &html! { (show::count(cluster.leases)) }))
            (show::fact("Store size", &html! { (show::bytes(cluster.store_bytes)) " of " (show::bytes(cluster.quota_bytes)) }))
        }
        table {
            thead { tr { th { "Member" } th { "Role" } th { "Reachable" } th.number { "Applied" } th.number { "Lag (entries)" } th.number { "Log size" } } }
            tbody {
                @for member in &cluster.members {
                    tr {
                        td { (if member.name.is_empty() { &member.id } else { &member.name }) }
                        td { (role(member.role)) }
                        td.bad[member.reachable == Some(false)] { (show::maybe(member.reachable, |it| if it { "yes" } else { "no" }.to_owned())) }
                        td.number { (show::maybe(member.applied_index.or(member.commit_index), show::count)) }
                        td.number { (show::maybe(member.lag_entries, show::count)) }
                        td.number { (show::maybe(member.disk_bytes, show::bytes)) }
                    }
                }
            }
        }
    }
}

const fn role(role: MemberRole) -> &'static str {
    match role {
        MemberRole::Leader => "leader",
        MemberRole::Follower => "follower",
        MemberRole::Learner => "learner",
    }
}

fn brokers_table(cluster: &broker::Cluster, nodes: &[Node<broker::Cluster>]) -> Markup {
    // Each knows it of the groups that it leads.
    let lag = |id: &str| {
        let brokers = said(nodes).flat_map(|cluster| &cluster.brokers);
        let told = brokers.filter(|broker| broker.id == id).filter_map(|broker| broker.lag_entries);
        told.reduce(|all, more| all + more)
    };
    html! {
        dl {
            (show::fact("Catalog leader", &html! { (cluster.leader.as_deref().unwrap_or("none")) }))
            (show::fact("Partitions and queues", &html! { (show::count(cluster.groups)) }))
            (show::fact("Reassignments", &html! { (show::count(cluster.moving)) }))
        }
        table {
            thead { tr { th { "Broker" } th { "State" } th.number { "Replicas" } th.number { "Preferred leader of" } th.number { "Lag (entries)" } th { "Zone" } } }
            tbody {
                @for broker in &cluster.brokers {
                    tr {
                        td { (broker.name) }
                        td.bad[!broker.up] { (match (broker.up, broker.draining) { (false, _) => "down", (_, true) => "draining", _ => "up" }) }
                        td.number { (broker.replicas) }
                        td.number { (broker.preferred) }
                        td.number { (show::maybe(lag(&broker.id), show::count)) }
                        td { (if broker.zone.is_empty() { "–" } else { &broker.zone }) }
                    }
                }
            }
        }
    }
}

/// Whoever has applied the same must have the same digest.
fn replicas_table(nodes: &[Node<ReplicationStatus>]) -> Markup {
    let lag = |status: &ReplicationStatus| {
        let told = |primary: &ReplicationStatus| {
            let one = primary.replicas.iter().find(|replica| replica.node == status.node)?;
            one.lag_ms
        };
        said(nodes).find_map(told).or_else(|| status.primary.as_ref()?.lag_ms)
    };
    html! {
        @if nodes.is_empty() { p.quiet { "This gateway has no endpoints for the service." } } @else {
            table {
                thead { tr { th { "Node" } th { "Role" } th.number { "Epoch" } th.number { "Applied" } th.number { "Committed" } th.number { "Lag" } th { "Digest" } } }
                tbody {
                    @for node in nodes {
                        tr {
                            td { (name(node)) }
                            @match &node.said {
                                Err(why) => td.bad colspan="6" { (why) },
                                Ok(status) => {
                                    td { (status.role.as_str()) @if let Some(fault) = &status.fault { " " span.bad { (fault) } } }
                                    td.number { (status.epoch) }
                                    td.number { (show::count(status.applied_index)) }
                                    td.number { (show::count(status.commit_index)) }
                                    td.number { (if status.role == Role::Primary { "–".to_owned() } else { show::maybe(lag(status), |ms| format!("{ms} ms")) }) }
                                    td { code { (status.digest.get(..12).unwrap_or(&status.digest)) } }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}
