//! The Consul listeners of a local cluster's coordinators, and its Kafka, AMQP, NATS and Redis
//! listeners.
//!
//! They are optional: a real Consul, Kafka, RabbitMQ, NATS or Redis often runs on the same machine, so
//! a listener whose port is in use is left out.

use std::fs;
use std::process::Command;

use super::holder::Transport;
use super::{Cluster, Node, Service, ports, process};
use crate::output::note;

/// The API that a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Api {
    Http,
    Dns,
    Kafka,
    Amqp,
    Nats,
    Redis,
}

impl Api {
    pub(crate) const fn of(service: Service) -> &'static [Self] {
        match service {
            Service::Coordinator => &[Self::Http, Self::Dns],
            Service::Broker => &[Self::Kafka, Self::Amqp, Self::Nats],
            Service::Replica => &[Self::Redis],
            Service::Gateway => &[],
        }
    }

    /// The section of the configuration file.
    pub(crate) const fn section(self) -> &'static str {
        match self {
            Self::Http | Self::Dns => "consul",
            Self::Kafka => "kafka",
            Self::Amqp => "amqp",
            Self::Nats => "nats",
            Self::Redis => "redis",
        }
    }

    /// The key in the section.
    pub(crate) const fn setting(self) -> &'static str {
        match self {
            Self::Http | Self::Kafka | Self::Amqp | Self::Nats | Self::Redis => "listen",
            Self::Dns => "dns_listen",
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Http => "Consul HTTP",
            Self::Dns => "Consul DNS",
            Self::Kafka => "Kafka",
            Self::Amqp => "AMQP",
            Self::Nats => "NATS",
            Self::Redis => "Redis",
        }
    }

    const fn transports(self) -> &'static [Transport] {
        match self {
            Self::Http | Self::Kafka | Self::Amqp | Self::Nats | Self::Redis => &[Transport::Tcp],
            Self::Dns => &[Transport::Tcp, Transport::Udp],
        }
    }

    /// RabbitMQ itself uses 15672 and 25672, so the further AMQP ports are higher by one.
    fn port(self, cluster: &Cluster, node: Node) -> u16 {
        let ports: [u16; Node::MAX_PER_SERVICE as usize] = match self {
            Self::Http => [8500, 18500, 28500],
            Self::Dns => [8600, 18600, 28600],
            Self::Kafka => [9092, 19092, 29092],
            Self::Amqp => [5672, 15673, 25673],
            Self::Nats => [4222, 14222, 24222],
            Self::Redis => [6379, 16479, 26479],
        };
        ports[usize::from(node.number) - 1] + cluster.port_offset
    }
}

/// An enabled listener of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Listener {
    pub node: Node,
    pub api: Api,
    /// `host:port`.
    pub address: String,
}

/// Selects the listeners of `nodes`, and reports each one that is left out.
/// A node that is already running keeps the listeners that it was started with.
pub(crate) fn select(cluster: &Cluster, nodes: &[Node]) -> Vec<Listener> {
    let mut listeners = Vec::new();
    for &node in nodes {
        let is_running = process::running(&cluster.files(node)).is_some();
        for &api in Api::of(node.service) {
            let address = if is_running {
                configured_address(cluster, node, api).ok_or_else(|| {
                    "the node is already running without it; restart it with `quartet down` and \
                     `quartet up`"
                        .to_owned()
                })
            } else if matches!(api, Api::Amqp | Api::Nats) && broker_predates_0_3(cluster) {
                Err("the installed quartet-broker is older than 0.3.0".to_owned())
            } else {
                free_address(api.port(cluster, node), api)
            };
            match address {
                Ok(address) => listeners.push(Listener { node, api, address }),
                Err(reason) => {
                    note!(
                        "warning: the {} listener of {} is off: {reason}",
                        api.name(),
                        node.name()
                    );
                }
            }
        }
    }
    listeners
}

/// Returns true if the broker's program is from a release that would reject `[amqp]` and `[nats]`.
fn broker_predates_0_3(cluster: &Cluster) -> bool {
    let output = Command::new(cluster.binary(Service::Broker)).arg("--version").output();
    output.is_ok_and(|output| predates_0_3(&String::from_utf8_lossy(&output.stdout)))
}

fn predates_0_3(version_line: &str) -> bool {
    let version = version_line.split_whitespace().nth(1).unwrap_or_default();
    ["0.0.", "0.1.", "0.2."].iter().any(|release| version.starts_with(release))
}

/// Returns the loopback address with `port`, or the reason why `api` cannot listen there.
fn free_address(port: u16, api: Api) -> Result<String, String> {
    let conflict = |&transport| {
        let state = ports::conflict(transport, port)?;
        Some(format!("{transport} port {port} {state}"))
    };
    api.transports().iter().find_map(conflict).map_or_else(|| Ok(format!("127.0.0.1:{port}")), Err)
}

/// Returns the address of the listener in the node's existing configuration file.
fn configured_address(cluster: &Cluster, node: Node, api: Api) -> Option<String> {
    let file: toml::Table = fs::read_to_string(cluster.config_file(node)).ok()?.parse().ok()?;
    Some(file.get(api.section())?.get(api.setting())?.get(0)?.as_str()?.to_owned())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::{TcpListener, UdpSocket};
    use std::path::Path;

    use super::*;

    struct ClusterPorts {
        needed: BTreeSet<u16>,
        optional: BTreeSet<u16>,
    }

    fn all_ports(offset: u16) -> ClusterPorts {
        let cluster = Cluster::new(Path::new("data"), offset).unwrap();
        let needed = Node::all().flat_map(|node| [cluster.port(node), cluster.peer_port(node)]);
        let listeners =
            Node::all().flat_map(|node| Api::of(node.service).iter().map(move |api| (node, api)));
        let optional = listeners.map(|(node, api)| api.port(&cluster, node));
        ClusterPorts { needed: needed.collect(), optional: optional.collect() }
    }

    #[test]
    fn ports_follow_offset_and_stay_in_range() {
        assert_eq!(
            all_ports(0).optional,
            [
                4222, 5672, 6379, 8500, 8600, 9092, 14_222, 15_673, 16_479, 18_500, 18_600, 19_092,
                24_222, 25_673, 26_479, 28_500, 28_600, 29_092
            ]
            .into()
        );
        assert_eq!(all_ports(Cluster::MAX_PORT_OFFSET).optional.last(), Some(&62_092));
    }

    #[test]
    fn clusters_at_documented_offsets_share_only_redis_port() {
        let mut used = BTreeSet::new();
        let mut shared = Vec::new();
        for offset in (0..=9_000).step_by(1_000) {
            let ClusterPorts { needed, optional } = all_ports(offset);
            for port in needed.into_iter().chain(optional) {
                if !used.insert(port) {
                    shared.push(port);
                }
            }
        }
        // Redis's standard port is 4,000 above the coordinator's.
        assert_eq!(shared, [6379, 7379, 8379, 9379, 10_379, 11_379]);
    }

    #[test]
    fn releases_before_0_3_are_recognized_by_version() {
        assert!(predates_0_3("quartet-broker 0.2.0\n"));
        assert!(!predates_0_3("quartet-broker 0.3.0\n"));
        assert!(!predates_0_3("quartet-broker 0.20.0\n"));
    }

    #[test]
    fn dns_listener_needs_tcp_and_udp_port() {
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = tcp.local_addr().unwrap().port();
        for api in [Api::Http, Api::Dns] {
            let reason = free_address(port, api).unwrap_err();
            assert!(reason.starts_with(&format!("TCP port {port} is in use")), "{reason}");
        }
        // Another test may use the TCP port of the same number, so only the failure is checked.
        let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
        assert!(free_address(udp.local_addr().unwrap().port(), Api::Dns).is_err());
    }
}
