//! The text of the configuration files.

use std::net::SocketAddr;
use std::path::Path;

use super::record::Record;
use crate::cluster::Service;
use crate::cluster::process::quoted;

pub(super) fn node_name(service: Service, index: usize) -> String {
    format!("{}-{}", service.name(), index + 1)
}

/// Returns `SERVICE.toml` for the host at `index`.
pub(super) fn service(record: &Record, service: Service, index: usize) -> String {
    let host = &record.hosts[index];
    let node = node_name(service, index);
    let port = record.port(service);
    let listen = |port| SocketAddr::new(host.listen_address(), port);
    let mut lines = vec![
        format!("node = \"{node}\""),
        "secrets_dir = \"secrets\"".to_owned(),
        format!("listen = \"{}\"", listen(port)),
        format!("advertise = \"{}\"", host.with_port(port)),
    ];
    if service != Service::Gateway {
        lines.push(format!("peer_listen = \"{}\"", listen(port + 1)));
    }
    if host.is_loopback() {
        lines.push(format!("data_dir = \"data/{node}\""));
    }
    for (protocol, port) in protocol_ports(service) {
        let address = listen(port + record.port_offset);
        lines.push(format!("\n[{protocol}]\nlisten = [\"{address}\"]"));
        // Consul's clients expect IDs to be unique only per host. All members must agree on the setting,
        // so a cluster that starts with one host has it too.
        if *protocol == "consul" {
            lines.push("host_nodes = true".to_owned());
        }
    }
    if service != Service::Coordinator && record.has(Service::Coordinator) {
        lines.push(format!("\n[coordinator]\nendpoints = {:?}", record.urls(Service::Coordinator)));
    }
    if let Some(url) = &record.otlp {
        lines.push(format!("\n[telemetry]\notlp_endpoint = {url:?}\ndetail = \"compact\""));
        if url.ends_with(":4317") {
            lines.push("otlp_protocol = \"grpc\"".to_owned());
        }
    }
    lines.extend(match service {
        Service::Coordinator | Service::Broker => raft_cluster(record, service, index),
        Service::Replica => replication(record, index),
        Service::Gateway => static_upstreams(record),
    });
    lines.join("\n") + "\n"
}

const fn protocol_ports(service: Service) -> &'static [(&'static str, u16)] {
    match service {
        Service::Coordinator => &[("consul", 8500)],
        Service::Broker => &[("kafka", 9092), ("amqp", 5672), ("nats", 4222)],
        Service::Replica => &[("redis", 6379)],
        Service::Gateway => &[],
    }
}

/// Returns the members at the first start of a host. Added hosts join one at a time.
fn members(record: &Record, index: usize) -> std::ops::Range<usize> {
    0..record.initial_hosts.max(index + 1)
}

fn raft_cluster(record: &Record, service: Service, index: usize) -> Vec<String> {
    let mut lines = vec![format!("\n[cluster]\ntoken = \"{}-{}\"", record.id, service.name())];
    if index >= record.initial_hosts {
        lines.push("initial_state = \"existing\"".to_owned());
    }
    lines.push("\n[cluster.initial_peers]".to_owned());
    for member in members(record, index) {
        let name = node_name(service, member);
        lines.push(format!("{name} = \"{}\"", record.peer_url(service, member)));
    }
    lines
}

fn replication(record: &Record, index: usize) -> Vec<String> {
    let mut lines = vec!["\n[replication]".to_owned()];
    if record.has_automatic_failover() {
        lines.push("failover = \"lease\"".to_owned());
    } else {
        // A single member holds no elections.
        let failover = if record.initial_hosts == 1 { "static" } else { "manual" };
        let role = if index == 0 { "primary" } else { "replica" };
        lines.push(format!("failover = \"{failover}\"\nrole = \"{role}\""));
    }
    lines.extend(members(record, index).map(|member| replica_member(record, member)));
    lines
}

fn replica_member(record: &Record, index: usize) -> String {
    format!(
        "\n[[replication.members]]\nname = \"{}\"\nurl = \"{}\"\npeer_url = \"{}\"",
        node_name(Service::Replica, index),
        record.url(Service::Replica, index),
        record.peer_url(Service::Replica, index)
    )
}

/// Lists the other services for a gateway that has no coordinator in which to discover them.
fn static_upstreams(record: &Record) -> Vec<String> {
    let mut lines = Vec::new();
    for service in [Service::Broker, Service::Replica] {
        if record.has(service) && !record.has(Service::Coordinator) {
            let name = service.name();
            lines.push(format!("\n[upstreams.{name}]\nendpoints = {:?}", record.urls(service)));
        }
    }
    lines
}

/// Returns `backup-SERVICE.env`. It has no quotes, which Docker would pass on as part of a value.
pub(super) fn archiver(record: &Record, service: Service) -> String {
    let mut lines = vec![
        format!("QUARTET_ENDPOINT={}", record.urls(service).join(",")),
        "QUARTET_SECRETS_DIR=/etc/quartet/secrets".to_owned(),
    ];
    if let Some(archive) = &record.archive {
        lines.push(format!("ARCHIVE={archive}/{}", service.name()));
    }
    lines.join("\n") + "\n"
}

pub(super) fn admin_env(record: &Record, admin: &Path) -> String {
    let endpoints = if record.has(Service::Gateway) {
        record.urls(Service::Gateway)
    } else {
        record.services.iter().flat_map(|service| record.urls(*service)).collect()
    };
    format!(
        "export QUARTET_ENDPOINT={}\nexport QUARTET_CA_FILE={}\nexport QUARTET_TOKEN_FILE={}\n\
         unset QUARTET_TOKEN\n",
        quoted(endpoints.join(",")),
        quoted(admin.join("ca.pem")),
        quoted(admin.join("admin.token"))
    )
}

pub(super) fn curlrc(record: &Record, admin: &Path) -> String {
    let ca = admin.join("ca.pem").to_string_lossy().replace('\\', "\\\\").replace('"', "\\\"");
    let token = record.presented_secrets().admin_token();
    format!("cacert = \"{ca}\"\nheader = \"Authorization: Bearer {token}\"\n")
}
