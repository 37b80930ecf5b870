//! Detects port conflicts and suggests a remedy.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

use anyhow::bail;

use super::holder::{Holder, Transport};
use super::record::NodeRecord;
use super::{Cluster, Node, process};

/// Fails if a port of `nodes` is in use. The error names the process that holds it, and a free
/// port offset.
pub fn check_free(cluster: &Cluster, nodes: &[Node]) -> anyhow::Result<()> {
    let mut conflicts = Vec::new();
    let mut remedies = Vec::new();
    for &node in nodes {
        for port in [cluster.port(node), cluster.peer_port(node)] {
            if is_free(Transport::Tcp, port) {
                continue;
            }
            let holder = Holder::find(Transport::Tcp, port);
            let state = in_use(holder.as_ref());
            conflicts.push(format!("port {port}, needed for {}, {state}", node.name()));
            let remedy = remedy(port, holder.as_ref());
            if !remedies.contains(&remedy) {
                remedies.push(remedy);
            }
        }
    }
    if conflicts.is_empty() {
        return Ok(());
    }
    let offset = free_offset(cluster, nodes).map_or("N".to_owned(), |offset| offset.to_string());
    bail!(
        "{}\nhint: {}\nhint: or shift all ports of this cluster with --port-offset {offset}",
        conflicts.join("\n"),
        remedies.join("\nhint: ")
    )
}

/// Returns the advice on how to make `holder` release `port`.
fn remedy(port: u16, holder: Option<&Holder>) -> String {
    let Some(node) = holder.and_then(|holder| holder.node.as_ref()) else {
        return "stop that process".to_owned();
    };
    let directory = node.files.cluster_dir.display();
    let stop = format!("stop that cluster with `quartet down --data {directory}`");
    // A record lists every listener without which the node does not start.
    if node.addresses.values().any(|address| address.ends_with(&format!(":{port}"))) {
        return stop;
    }
    format!(
        "{stop} and start this one first; that cluster can then start again without its optional \
         listener on port {port}"
    )
}

/// Returns the lowest multiple of 1,000 at which the ports of `nodes` are free.
fn free_offset(cluster: &Cluster, nodes: &[Node]) -> Option<u16> {
    (0..=Cluster::MAX_PORT_OFFSET).step_by(1_000).find(|&port_offset| {
        let shifted = Cluster { port_offset, ..cluster.clone() };
        let mut ports =
            nodes.iter().flat_map(|&node| [shifted.port(node), shifted.peer_port(node)]);
        ports.all(|port| is_free(Transport::Tcp, port))
    })
}

/// Fails if another process listens on an address of a stopped node. That process could otherwise
/// respond to the node's readiness probe.
pub(super) fn check_addresses_free(nodes: &[NodeRecord]) -> anyhow::Result<()> {
    for node in nodes.iter().filter(|node| process::running(&node.files).is_none()) {
        for (setting, address) in &node.addresses {
            // The node itself reports all other faults. It may also have other interfaces than this
            // process, if a wrapper moves it into a network namespace.
            let Ok(address) = address.parse::<SocketAddr>() else { continue };
            if TcpListener::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrInUse) {
                bail!(
                    "{address}, needed for `{setting}` of {}, {}\nhint: stop that process, or set \
                     another address in the node's `settings`",
                    node.name(),
                    in_use(Holder::find(Transport::Tcp, address.port()).as_ref())
                );
            }
        }
    }
    Ok(())
}

/// Returns `is in use`, followed by the process if it is known, or `None` if the port is free.
pub(crate) fn conflict(transport: Transport, port: u16) -> Option<String> {
    if is_free(transport, port) {
        return None;
    }
    Some(in_use(Holder::find(transport, port).as_ref()))
}

fn is_free(transport: Transport, port: u16) -> bool {
    let address = (Ipv4Addr::LOCALHOST, port);
    match transport {
        Transport::Tcp => TcpListener::bind(address).is_ok(),
        Transport::Udp => UdpSocket::bind(address).is_ok(),
    }
}

fn in_use(holder: Option<&Holder>) -> String {
    match holder {
        Some(holder) => format!("is in use by {holder}"),
        None => "is in use".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Service;
    use std::path::Path;

    #[test]
    fn port_conflict_error_names_holder() {
        let node = Node { service: Service::Gateway, number: 1 };
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = taken.local_addr().unwrap().port();
        let port_offset = port.checked_sub(8080).expect("ephemeral ports are above the default");
        let cluster = Cluster { port_offset, ..Cluster::new(Path::new("data"), 0).unwrap() };
        let error = check_free(&cluster, &[node]).unwrap_err().to_string();
        assert!(error.contains(&format!("port {port}, needed for gateway-1")), "{error}");
        let suggested: u16 = error.rsplit_once("--port-offset ").unwrap().1.parse().unwrap();
        assert_ne!(suggested, port_offset);
        if cfg!(target_os = "linux") {
            assert!(error.contains(&format!("pid {}", std::process::id())), "{error}");
        }
    }

    /// Returns the holder of a port, as if `quartet up` had started it as `node` of `cluster`.
    fn local_holder(cluster: &Cluster, node: Node) -> Holder {
        cluster.create_directories().unwrap();
        NodeRecord::standard(cluster, node).save().unwrap();
        let config = cluster.config_file(node).display().to_string();
        Holder::new(7, vec![node.service.program(), "--config".to_owned(), config])
    }

    #[test]
    fn conflict_with_local_cluster_names_its_directory_and_the_remedy() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().display();
        let other = Cluster::new(directory.path(), 0).unwrap();
        let replica = Node { service: Service::Replica, number: 1 };
        let remedy_for = |port| remedy(port, Some(&local_holder(&other, replica)));

        let holder = local_holder(&other, replica).to_string();
        assert_eq!(holder, format!("replica-1 of the local cluster in {path} (pid 7)"));
        let command = format!("`quartet down --data {path}`");
        for needed_port in [6300, 6301] {
            assert_eq!(remedy_for(needed_port), format!("stop that cluster with {command}"));
        }
        let for_redis_port = remedy_for(6379);
        assert!(for_redis_port.contains(&command), "{for_redis_port}");
        assert!(for_redis_port.contains("start this one first"), "{for_redis_port}");
    }

    #[test]
    fn service_without_node_record_is_described_by_its_command_line() {
        let arguments = ["quartet-broker", "--config", "/nonexistent/config/broker.toml"];
        let holder = Holder::new(7, arguments.map(str::to_owned).into());
        assert_eq!(holder.to_string(), format!("pid 7: {}", arguments.join(" ")));
        assert_eq!(remedy(7070, Some(&holder)), "stop that process");
    }
}
