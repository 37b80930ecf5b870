//! Launches NATS JetStream with an fsync per message, on the brokers' ports.

use cli::cluster::Service::Broker;

use super::cluster::Member;
use super::server::ClusterDir;
use super::system::System;

pub(super) fn start(dir: &ClusterDir<'_>, nodes: u16) -> anyhow::Result<Vec<Member>> {
    let route = |number| format!("\"nats://127.0.0.1:{}\"", dir.peer_port(Broker, number));
    let routes = (1..=nodes).map(route).collect::<Vec<_>>().join(", ");
    let member = |number| {
        let name = format!("nats-{number}");
        let port = dir.port(Broker, number);
        let mut config = format!(
            "server_name: {name}\nlisten: \"127.0.0.1:{port}\"\n\
             jetstream {{ store_dir: \"{}\", sync_interval: always }}\n",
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
