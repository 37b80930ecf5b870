//! Redis behind Webdis, which speaks HTTP for it: then both sides of a comparison pay for HTTP.

use std::fs;
use std::path::Path;

use anyhow::Context;
use serde_json::json;

use super::process::Spec;
use super::{Cluster, Greeting, Launcher, Member, Process, System, http_server, redis};
use crate::load::Target;
use cli::cluster::{self, Node, Service};

/// Of the primary and its replicas.
const NODES: u16 = 3;
/// As many as this machine has cores, up to here: more do not make it faster.
const THREADS_MAX: usize = 4;

pub(super) async fn start(launcher: &Launcher, directory: &Path) -> anyhow::Result<Cluster> {
    let servers = redis::start(launcher, directory, NODES)?;
    let mut cluster = Cluster::greet(System::Webdis, servers, Greeting::Redis, Vec::new()).await?;
    cluster.version = format!("with Redis {}", cluster.version);
    let speaker = speaker(launcher, directory, &cluster.members[0].target)?;
    cluster.members.insert(0, speaker);
    let Member { target, process } = &mut cluster.members[0];
    let process = process.as_mut().context("the benchmark did not start this server")?;
    http_server::wait(System::Webdis, (target, "/PING"), process).await?;
    Ok(cluster)
}

fn speaker(launcher: &Launcher, directory: &Path, redis: &Target) -> anyhow::Result<Member> {
    let ports = cluster::Cluster::new(directory, launcher.port_offset)?;
    let port = ports.port(Node { service: Service::Replica, number: 1 });
    let (redis_host, redis_port) = redis.host_and_port();
    let threads = std::thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
    let configuration = json!({
        "redis_host": redis_host,
        "redis_port": redis_port.parse::<u16>().context("the Redis port is invalid")?,
        "http_host": "127.0.0.1",
        "http_port": port,
        "threads": threads,
        "daemonize": false,
        "database": 0,
        "verbosity": 0,
        "logfile": directory.join("webdis.log"),
    });
    let file = directory.join("webdis.json");
    fs::write(&file, configuration.to_string())
        .with_context(|| format!("cannot write {}", file.display()))?;
    let process = Process::start(Spec {
        name: "webdis".to_owned(),
        binary: launcher.program(System::Webdis)?,
        arguments: vec![file.to_string_lossy().into_owned()],
        environment: Vec::new(),
        directory: directory.to_owned(),
        log: directory.join("webdis.out"),
        pid_file: launcher.pid_file("webdis"),
    })?;
    Ok(Member {
        target: Target::parse(&format!("http://127.0.0.1:{port}"))?,
        process: Some(process),
    })
}
