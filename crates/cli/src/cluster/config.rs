//! Generates the configuration file of each process of a local cluster.

use std::fmt::Write;

use super::listeners::Api;
use super::plan::{DEFAULT_TRACE_DETAIL, Plan};
use super::process::write;
use super::{Cluster, Node, Service};

/// Writes `DIR/config/<name>.toml`. Settings that it omits keep their defaults.
pub fn write_file(cluster: &Cluster, node: Node, plan: &Plan) -> anyhow::Result<()> {
    write(&cluster.config_file(node), &text(cluster, node, plan))
}

/// A node as the configuration of the other nodes refers to it.
pub(super) struct Peer {
    pub(super) name: String,
    pub(super) service: Service,
    pub(super) url: String,
    pub(super) peer_url: String,
}

impl Peer {
    fn standard(cluster: &Cluster, node: Node) -> Self {
        Self {
            name: node.name(),
            service: node.service,
            url: cluster.url(node),
            peer_url: format!("http://127.0.0.1:{}", cluster.peer_port(node)),
        }
    }
}

fn text(cluster: &Cluster, node: Node, plan: &Plan) -> String {
    let mut text = header(&node.name(), node.service);
    let _ = writeln!(text, "node = {}", quoted(&node.name()));
    let _ = writeln!(text, "listen = \"127.0.0.1:{}\"", cluster.port(node));
    if node.service != Service::Gateway {
        let _ = writeln!(text, "peer_listen = \"127.0.0.1:{}\"", cluster.peer_port(node));
    }
    let _ = writeln!(text, "data_dir = {}", quoted(&cluster.data_dir(node).to_string_lossy()));

    let peers: Vec<Peer> = plan.nodes.iter().map(|&peer| Peer::standard(cluster, peer)).collect();
    text.push_str(&membership(&Peer::standard(cluster, node), &peers));
    text.push_str(&listeners(node, plan));
    if node.service != Service::Coordinator {
        let endpoints: Vec<String> = coordinator_urls(&peers).into_iter().map(quoted).collect();
        // The list is empty without a coordinator: every service also runs standalone.
        let _ = write!(text, "\n[coordinator]\nendpoints = [{}]\n", endpoints.join(", "));
    }
    // These variables turn tracing on without an endpoint in this file.
    let is_enabled_by_variable = ["OTEL_TRACES_EXPORTER", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"]
        .iter()
        .any(|name| std::env::var_os(name).is_some());
    if plan.otlp.is_some() || plan.trace_detail.is_some() || is_enabled_by_variable {
        let detail = plan.trace_detail.as_deref().unwrap_or(DEFAULT_TRACE_DETAIL);
        let _ = write!(text, "\n[telemetry]\ndetail = {}\n", quoted(detail));
    }
    if let Some(endpoint) = &plan.otlp {
        let _ = writeln!(text, "otlp_endpoint = {}", quoted(endpoint));
    }
    text
}

/// Returns the comment at the top of a configuration file.
pub(super) fn header(name: &str, service: Service) -> String {
    format!(
        "# Configuration of {name} in a local cluster. `quartet up` overwrites this file.\n\
         # Settings that are not listed keep the defaults of {}.\n\n",
        service.program()
    )
}

pub(super) fn coordinator_urls(peers: &[Peer]) -> Vec<&str> {
    let coordinators = peers.iter().filter(|peer| peer.service == Service::Coordinator);
    coordinators.map(|coordinator| coordinator.url.as_str()).collect()
}

/// Returns the sections that join `node` with the other nodes of its service. A single node needs
/// none. `peers` are all nodes of the cluster.
pub(super) fn membership(node: &Peer, peers: &[Peer]) -> String {
    let members: Vec<&Peer> = peers.iter().filter(|peer| peer.service == node.service).collect();
    if members.len() < 2 {
        return String::new();
    }
    match node.service {
        Service::Replica => replication(node, &members, peers),
        Service::Coordinator | Service::Broker => initial_peers(&members),
        Service::Gateway => String::new(),
    }
}

fn initial_peers(members: &[&Peer]) -> String {
    let mut text = "\n[cluster.initial_peers]\n".to_owned();
    for member in members {
        let _ = writeln!(text, "{} = {}", member.name, quoted(&member.peer_url));
    }
    text
}

/// Returns the sections of the node's optional listeners, such as `[kafka]`.
fn listeners(node: Node, plan: &Plan) -> String {
    let mut text = String::new();
    let mut section = "";
    for &api in Api::of(node.service) {
        let Some(address) = plan.listener_address(node, api) else { continue };
        if api.section() != section {
            section = api.section();
            let _ = writeln!(text, "\n[{section}]");
        }
        let _ = writeln!(text, "{} = [{}]", api.setting(), quoted(address));
    }
    text
}

/// Returns the `[replication]` section.
///
/// With two nodes, the first is the static primary. More nodes fail over automatically if there is
/// a coordinator to hold the lease, and manually otherwise.
fn replication(node: &Peer, members: &[&Peer], peers: &[Peer]) -> String {
    let failover = if members.len() < 3 {
        "static"
    } else if coordinator_urls(peers).is_empty() {
        "manual"
    } else {
        "lease"
    };
    let mut text = format!("\n[replication]\nfailover = \"{failover}\"\n");
    if failover != "lease" {
        let role = if node.name == members[0].name { "primary" } else { "replica" };
        let _ = writeln!(text, "role = \"{role}\"");
    }
    for member in members {
        let _ = write!(
            text,
            "\n[[replication.members]]\nname = {}\nurl = {}\npeer_url = {}\n",
            quoted(&member.name),
            quoted(&member.url),
            quoted(&member.peer_url),
        );
    }
    text
}

/// Quotes `text` as a TOML basic string. JSON's escapes are a subset of TOML's.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::cluster::listeners::Listener;

    #[test]
    fn second_of_two_replica_nodes_is_static_replica() {
        let cluster = Cluster::new(Path::new("/data"), 0).unwrap();
        let plan = Plan::new(1, Some(2), &[]).unwrap();
        let text = text(&cluster, Node { service: Service::Replica, number: 2 }, &plan);
        assert!(text.contains("failover = \"static\"\nrole = \"replica\""), "{text}");
        assert!(text.contains("peer_url = \"http://127.0.0.1:6301\""), "{text}");
        assert!(text.contains("endpoints = [\"http://127.0.0.1:2379\"]"), "{text}");
    }

    #[test]
    fn traces_are_compact_unless_plan_sets_level() {
        let cluster = Cluster::new(Path::new("/data"), 0).unwrap();
        let mut plan = Plan::new(1, None, &[Service::Broker]).unwrap();
        plan.otlp = Some("http://localhost:4318".to_owned());
        assert!(text(&cluster, plan.nodes[0], &plan).contains("detail = \"compact\""));
        plan.trace_detail = Some("full".to_owned());
        assert!(text(&cluster, plan.nodes[0], &plan).contains("detail = \"full\""));
    }

    #[test]
    fn three_replica_nodes_use_lease_failover_only_with_coordinator() {
        let cluster = Cluster::new(Path::new("/data"), 0).unwrap();
        let text = |only: &[Service]| {
            let plan = Plan::new(3, None, only).unwrap();
            text(&cluster, Node { service: Service::Replica, number: 2 }, &plan)
        };
        assert!(text(&[]).contains("failover = \"lease\""));
        assert!(text(&[Service::Replica]).contains("failover = \"manual\""));
    }

    #[test]
    fn coordinators_are_listed_as_initial_peers() {
        let cluster = Cluster::new(Path::new("/data"), 0).unwrap();
        let plan = Plan::new(3, None, &[Service::Coordinator]).unwrap();
        let text = text(&cluster, Node { service: Service::Coordinator, number: 2 }, &plan);
        assert!(text.contains("coordinator-3 = \"http://127.0.0.1:32380\""), "{text}");
    }

    #[test]
    fn brokers_are_listed_as_initial_peers() {
        let cluster = Cluster::new(Path::new("/data"), 0).unwrap();
        let plan = Plan::new(3, None, &[]).unwrap();
        let text = text(&cluster, Node { service: Service::Broker, number: 1 }, &plan);
        assert!(text.contains("broker-2 = \"http://127.0.0.1:17071\""), "{text}");
        assert!(!text.contains("coordinator-1 ="), "{text}");
    }

    #[test]
    fn each_listener_of_a_broker_has_its_own_section() {
        let cluster = Cluster::new(Path::new("/data"), 0).unwrap();
        let node = Node { service: Service::Broker, number: 1 };
        let mut plan = Plan::new(1, None, &[Service::Broker]).unwrap();
        for (api, address) in [(Api::Kafka, "127.0.0.1:9092"), (Api::Amqp, "127.0.0.1:5672")] {
            plan.listeners.push(Listener { node, api, address: address.to_owned() });
        }
        let settings: toml::Table = text(&cluster, node, &plan).parse().unwrap();
        assert_eq!(settings["kafka"]["listen"][0].as_str(), Some("127.0.0.1:9092"));
        assert_eq!(settings["amqp"]["listen"][0].as_str(), Some("127.0.0.1:5672"));
    }

    #[test]
    fn coordinator_endpoints_are_empty_without_coordinator() {
        let cluster = Cluster::new(Path::new("/data"), 0).unwrap();
        let plan = Plan::new(1, None, &[Service::Broker]).unwrap();
        let text = text(&cluster, Node { service: Service::Broker, number: 1 }, &plan);
        assert!(text.contains("endpoints = []"), "{text}");
    }
}
