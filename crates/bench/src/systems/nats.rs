//! Launches NATS JetStream on the brokers' ports, with `sync_interval: always` or with its defaults.

use cli::cluster::Service::Broker;

use super::cluster::Member;
use super::server::ClusterDir;
use super::system::System;

/// By default, a stream allows only 50 atomic batches in flight, fewer than the load has clients.
const SYNC_SETTINGS: &str = ", sync_interval: always, \
    limits { batch { max_inflight_per_stream: 10000, max_inflight_total: 10000 } }";

pub(super) fn start(
    dir: &ClusterDir<'_>,
    system: System,
    nodes: u16,
) -> anyhow::Result<Vec<Member>> {
    let sync = if system.skips_sync() { "" } else { SYNC_SETTINGS };
    let route = |number| format!("\"nats://127.0.0.1:{}\"", dir.peer_port(Broker, number));
    let routes = (1..=nodes).map(route).collect::<Vec<_>>().join(", ");
    let member = |number| {
        let name = format!("nats-{number}");
        let port = dir.port(Broker, number);
        let mut config = format!(
            "server_name: {name}\nlisten: \"127.0.0.1:{port}\"\n\
             jetstream {{ store_dir: \"{}\"{sync} }}\n",
            dir.path(&name)
        );
        if nodes > 1 {
            let peer_port = dir.peer_port(Broker, number);
            config += &format!(
                "cluster {{ name: bench, listen: \"127.0.0.1:{peer_port}\", routes: [{routes}] }}\n"
            );
        }
        let file = dir.write(&format!("{name}.conf"), &config)?;
        Member::start(dir.spec(&name, dir.program(System::Nats)?, &["-c", &file]), port)
    };
    (1..=nodes).map(member).collect()
}
