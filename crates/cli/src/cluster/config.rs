//! Generates the configuration file of each process of a local cluster.

use std::fmt::Write;

use super::listeners::Api;
use super::plan::Plan;
use super::process::write;
use super::{Cluster, Node, Service};

/// Writes `DIR/config/<name>.toml`. Settings that it omits keep their defaults.
pub fn write_file(cluster: &Cluster, node: Node, plan: &Plan) -> anyhow::Result<()> {
    write(&cluster.config_file(node), &text(cluster, node, plan))
}

fn text(cluster: &Cluster, node: Node, plan: &Plan) -> String {
    let peer_listen = match node.service {
        Service::Gateway => String::new(),
        _ => format!("peer_listen = \"127.0.0.1:{}\"\n", cluster.peer_port(node)),
    };
    let mut text = format!(
        "# Configuration of {name} in a local cluster. `quartet up` overwrites this file.\n\
         # Settings that are not listed keep the defaults of quartet-{service}.\n\n\
         node = {quoted_name}\n\
         listen = \"127.0.0.1:{port}\"\n\
         {peer_listen}\
         data_dir = {data_dir}\n",
        name = node.name(),
        service = node.service.name(),
        quoted_name = quoted(&node.name()),
        port = cluster.port(node),
        data_dir = quoted(&cluster.data_dir(node).to_string_lossy()),
    );
    let members = match node.service {
        Service::Replica => replication(cluster, node, &plan.nodes),
        Service::Coordinator | Service::Broker => initial_peers(cluster, node.service, &plan.nodes),
        Service::Gateway => String::new(),
    };
    text.push_str(&members);
    text.push_str(&listeners(node, plan));
    if node.service != Service::Coordinator {
        let endpoints: Vec<String> = plan
            .nodes
            .iter()
            .filter(|other| other.service == Service::Coordinator)
            .map(|&other| quoted(&cluster.url(other)))
            .collect();
        // The list is empty without a coordinator: every service also runs standalone.
        let _ = write!(text, "\n[coordinator]\nendpoints = [{}]\n", endpoints.join(", "));
    }
    if let Some(endpoint) = &plan.otlp {
        let _ = write!(text, "\n[telemetry]\notlp_endpoint = {}\n", quoted(endpoint));
    }
    text
}

/// Returns the `[cluster.initial_peers]` section, which a single node does not need.
fn initial_peers(cluster: &Cluster, service: Service, nodes: &[Node]) -> String {
    let initial_peers: Vec<Node> =
        nodes.iter().copied().filter(|node| node.service == service).collect();
    if initial_peers.len() < 2 {
        return String::new();
    }
    let mut text = "\n[cluster.initial_peers]\n".to_owned();
    for node in initial_peers {
        let url = quoted(&format!("http://127.0.0.1:{}", cluster.peer_port(node)));
        let _ = writeln!(text, "{} = {url}", node.name());
    }
    text
}

/// Returns the `[consul]`, `[kafka]` or `[redis]` section, if the node has such a listener.
fn listeners(node: Node, plan: &Plan) -> String {
    let setting = |api: Api| {
        Some(format!("{} = [{}]\n", api.setting(), quoted(plan.listener_address(node, api)?)))
    };
    let (apis, table) = Api::of(node.service);
    let settings: String = apis.iter().copied().filter_map(setting).collect();
    if settings.is_empty() { settings } else { format!("\n[{table}]\n{settings}") }
}

/// Returns the `[replication]` section, which a single node does not need.
///
/// With two nodes, the first is the static primary. Three nodes fail over automatically if there is
/// a coordinator to hold the lease, and manually otherwise.
fn replication(cluster: &Cluster, node: Node, nodes: &[Node]) -> String {
    let members: Vec<Node> =
        nodes.iter().copied().filter(|other| other.service == Service::Replica).collect();
    if members.len() < 2 {
        return String::new();
    }
    let role = if node.number == 1 { "primary" } else { "replica" };
    let has_coordinator = nodes.iter().any(|other| other.service == Service::Coordinator);
    let failover = match has_coordinator {
        _ if members.len() < 3 => "static",
        true => "lease",
        false => "manual",
    };
    let mut text = format!("\n[replication]\nfailover = \"{failover}\"\n");
    if failover != "lease" {
        let _ = writeln!(text, "role = \"{role}\"");
    }
    for member in members {
        let _ = write!(
            text,
            "\n[[replication.members]]\nname = {}\nurl = {}\npeer_url = {}\n",
            quoted(&member.name()),
            quoted(&cluster.url(member)),
            quoted(&format!("http://127.0.0.1:{}", cluster.peer_port(member))),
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
    fn coordinator_endpoints_are_empty_without_coordinator() {
        let cluster = Cluster::new(Path::new("/data"), 0).unwrap();
        let plan = Plan::new(1, None, &[Service::Broker]).unwrap();
        let text = text(&cluster, Node { service: Service::Broker, number: 1 }, &plan);
        assert!(text.contains("endpoints = []"), "{text}");
    }
}
