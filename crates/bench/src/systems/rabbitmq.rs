//! Launches RabbitMQ with its default settings, on the brokers' ports, and the Erlang port mapper
//! (epmd) through which its nodes find each other.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use anyhow::Context as _;
use cli::cluster::Service::{Broker, Coordinator};

use super::cluster::{Cluster, Member};
use super::readiness::Probe;
use super::server::ClusterDir;
use super::system::System;

pub(super) async fn start(dir: &ClusterDir<'_>, nodes: u16) -> anyhow::Result<Cluster> {
    // Erlang would otherwise start its own epmd, which would outlive the benchmark.
    let epmd_port = dir.port(Coordinator, 1).to_string();
    let mut epmd = dir.spec("epmd", "epmd".as_ref(), &["-port", &epmd_port]);
    // A clean-up script recognizes the process by this path.
    epmd.command.env("HOME", dir.root());
    let epmd = epmd.start()?;
    write_cookie(dir)?;
    let members = (1..=nodes).map(|number| member(dir, number, nodes, &epmd_port));
    let members = members.collect::<anyhow::Result<_>>()?;
    let mut cluster = Cluster::ready(System::RabbitMq, members, Probe::Amqp).await?;
    cluster.sidecar = Some(epmd);
    Ok(cluster)
}

/// Writes the secret that the nodes share. Nodes that start together would race to generate it.
fn write_cookie(dir: &ClusterDir<'_>) -> anyhow::Result<()> {
    let path = dir.write(".erlang.cookie", &format!("{:032x}", rand::random::<u128>()))?;
    // Erlang rejects a cookie that other users can read.
    fs::set_permissions(&path, Permissions::from_mode(0o600))
        .with_context(|| format!("cannot set the permissions of {path}"))
}

fn member(
    dir: &ClusterDir<'_>,
    number: u16,
    nodes: u16,
    epmd_port: &str,
) -> anyhow::Result<Member> {
    let name = format!("rabbitmq-{number}");
    let data_dir = dir.path(&name);
    let port = dir.port(Broker, number);
    let file = dir.write(&format!("{name}.conf"), &configuration(port, nodes))?;
    let mut spec = dir.spec(&name, dir.program(System::RabbitMq)?, &[""; 0]);
    spec.command.envs([
        // The nodes share the Erlang cookie in this directory.
        ("HOME", dir.root()),
        ("ERL_EPMD_PORT", epmd_port.to_owned()),
        ("RABBITMQ_NODENAME", erlang_name(number)),
        ("RABBITMQ_DIST_PORT", dir.peer_port(Broker, number).to_string()),
        ("RABBITMQ_CONFIG_FILE", file),
        ("RABBITMQ_ADVANCED_CONFIG_FILE", format!("{data_dir}/advanced.config")),
        ("RABBITMQ_ENABLED_PLUGINS_FILE", format!("{data_dir}/enabled_plugins")),
        ("RABBITMQ_PID_FILE", format!("{data_dir}/own.pid")),
        ("RABBITMQ_MNESIA_BASE", data_dir.clone()),
        ("RABBITMQ_LOG_BASE", data_dir),
        ("RABBITMQ_CONF_ENV_FILE", "/dev/null".to_owned()),
        // Makes the start script `exec` the server instead of waiting for it.
        ("RUNNING_UNDER_SYSTEMD", "true".to_owned()),
    ]);
    Member::start(spec, port)
}

fn erlang_name(number: u16) -> String {
    format!("rabbit-{number}@localhost")
}

fn configuration(port: u16, nodes: u16) -> String {
    let mut text = format!(
        "listeners.tcp.1 = 127.0.0.1:{port}\nlog.console = true\nlog.console.level = warning\n\
         log.file = false\n"
    );
    if nodes > 1 {
        text += "cluster_formation.peer_discovery_backend = classic_config\n";
        for number in 1..=nodes {
            let name = erlang_name(number);
            text += &format!("cluster_formation.classic_config.nodes.{number} = {name}\n");
        }
    }
    text
}
