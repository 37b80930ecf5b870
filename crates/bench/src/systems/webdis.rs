//! Launches Redis behind Webdis, its HTTP front end, so that both sides of a comparison pay for HTTP.

use cli::cluster::Service;
use serde_json::json;

use super::cluster::{Cluster, Member};
use super::readiness::Probe;
use super::redis;
use super::server::ClusterDir;
use super::system::System;

/// One primary and two replicas.
const REDIS_NODES: u16 = 3;
/// Webdis gets one thread per core, up to this limit; more do not make it faster.
const MAX_THREADS: usize = 4;

pub(super) async fn start(dir: &ClusterDir<'_>, system: System) -> anyhow::Result<Cluster> {
    let redis =
        Cluster::ready(system, redis::start(dir, system, REDIS_NODES)?, Probe::Redis).await?;
    let port = dir.port(Service::Replica, 1);
    let config = json!({
        "redis_host": "127.0.0.1",
        "redis_port": dir.port(Service::Broker, 1),
        "http_host": "127.0.0.1",
        "http_port": port,
        "threads": std::thread::available_parallelism().map_or(1, usize::from).min(MAX_THREADS),
        "daemonize": false,
        "database": 0,
        "verbosity": 0,
        "logfile": dir.path("webdis.log"),
    });
    let file = dir.write("webdis.json", &config.to_string())?;
    let mut spec = dir.spec("webdis", dir.program(System::Webdis)?, &[file]);
    spec.log_file = dir.path("webdis.out").into();
    let webdis = vec![Member::start(spec, port)?];
    let mut cluster = Cluster::ready(system, webdis, Probe::Http("/PING")).await?;
    cluster.version = format!("with Redis {}", redis.version);
    cluster.members.extend(redis.members);
    Ok(cluster)
}
