//! Launches Redis on the brokers' ports, with `appendfsync always` or with its defaults. The first
//! node is the primary; the others replicate asynchronously.

use anyhow::Context;
use cli::cluster::Service::Broker;

use super::cluster::Member;
use super::server::ClusterDir;
use super::system::System;

pub(super) fn start(
    dir: &ClusterDir<'_>,
    system: System,
    nodes: u16,
) -> anyhow::Result<Vec<Member>> {
    let member = |number| {
        let name = format!("redis-{number}");
        let data_dir = dir.path(&name);
        std::fs::create_dir_all(&data_dir).with_context(|| format!("cannot create {data_dir}"))?;
        let port = dir.port(Broker, number);
        let arguments = ["--port", &port.to_string(), "--bind", "127.0.0.1", "--dir", &data_dir];
        let mut spec = dir.spec(&name, dir.program(System::Redis)?, &arguments);
        // The primary would otherwise wait 5 s before it synchronizes a new replica.
        spec.command.args(["--repl-diskless-sync-delay", "0"]);
        if !system.skips_sync() {
            spec.command.args(["--appendonly", "yes", "--appendfsync", "always", "--save", ""]);
        }
        if number != 1 {
            spec.command.args(["--replicaof", "127.0.0.1", &dir.port(Broker, 1).to_string()]);
        }
        Member::start(spec, port)
    };
    (1..=nodes).map(member).collect()
}
