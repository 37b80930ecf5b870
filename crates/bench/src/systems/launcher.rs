//! Starts empty clusters under the data directory, and records which systems were measured.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use cli::cluster::{Cluster as Layout, Node, Service, ports};
use serde::Serialize;

use super::cluster::{Cluster, Member};
use super::readiness::Probe;
use super::server::{ClusterDir, Environment};
use super::system::System;
use super::{etcd, haproxy, kafka, nats, nginx, quartet, rabbitmq, redis, webdis};
use crate::etcd_api;
use crate::load::Endpoint;
use crate::poll::poll;

const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(5);
const CLEAN_UP_INTERVAL: Duration = Duration::from_millis(20);
const COORDINATOR_NODES: u16 = 3;
/// In the replica service, unlike the others, each write chooses its durability.
const REPLICA_DURABILITY: &str = "acknowledges `async` writes after fdatasync on the primary, as \
    Redis does, and `quorum` writes after fdatasync on a majority";

pub(crate) struct Launcher {
    /// Contains every file that the servers write.
    pub(crate) directory: PathBuf,
    port_offset: u16,
    /// Third-party programs. Quartet's own are found next to this executable.
    pub(crate) programs: BTreeMap<System, PathBuf>,
    /// The systems that Quartet is compared with.
    pub(crate) baselines: Vec<System>,
    /// A running coordinator cluster to use instead of starting one (`--endpoints`).
    pub(crate) external_urls: Vec<String>,
    /// Failed measurements of baselines. The benchmark continues, and fails after its report.
    pub(crate) failures: RefCell<Vec<String>>,
    measured: RefCell<Vec<SystemInfo>>,
}

/// A measured system, as listed at the top of the report.
#[derive(Clone, PartialEq, Serialize)]
pub(crate) struct SystemInfo {
    pub(crate) system: System,
    pub(crate) version: String,
    pub(crate) durability: &'static str,
}

impl Launcher {
    pub(crate) fn new(directory: PathBuf, port_offset: u16) -> Self {
        Self {
            directory,
            port_offset,
            programs: BTreeMap::new(),
            baselines: Vec::new(),
            external_urls: Vec::new(),
            failures: RefCell::default(),
            measured: RefCell::default(),
        }
    }

    /// Fails if a port of one of the selected nodes is in use.
    pub(crate) fn check_ports(&self, is_used: impl Fn(&Node) -> bool) -> anyhow::Result<()> {
        let nodes: Vec<Node> = Node::all().filter(is_used).collect();
        ports::check_free(&Layout::new(&self.directory, self.port_offset)?, &nodes)
    }

    pub(crate) fn is_installed(&self, system: System) -> bool {
        self.programs.get(&system).is_some_and(|program| can_run(program, "-v"))
    }

    /// Returns Quartet and the baselines, rotated by `run` so that no system always goes first.
    pub(crate) fn systems(&self, run: u8) -> Vec<System> {
        let mut systems = [&[System::Quartet], &self.baselines[..]].concat();
        let count = systems.len();
        systems.rotate_left(usize::from(run) % count);
        systems
    }

    /// Starts three coordinators or etcd servers, or connects to the external cluster.
    pub(crate) async fn start_coordinators(&self, system: System) -> anyhow::Result<Cluster> {
        let members = if !self.external_urls.is_empty() {
            let member =
                |url: &String| Ok(Member { endpoint: Endpoint::parse(url)?, process: None });
            self.external_urls.iter().map(member).collect::<anyhow::Result<_>>()?
        } else if system == System::Etcd {
            etcd::start(&self.prepare(system)?, COORDINATOR_NODES)?
        } else {
            let dir = self.prepare(system)?;
            quartet::start(&dir, Service::Coordinator, COORDINATOR_NODES, &[]).await?
        };
        let mut cluster = Cluster::ready(system, members, Probe::Etcd).await?;
        if system == System::Quartet {
            let version = etcd_api::quartet_version(&cluster.endpoint(0)).await?;
            cluster.version = format!("{version}, with the API of etcd {}", cluster.version);
        }
        Ok(self.record(cluster, system.durability()))
    }

    pub(crate) async fn start_brokers(
        &self,
        system: System,
        nodes: u16,
    ) -> anyhow::Result<Cluster> {
        let dir = self.prepare(system)?;
        let cluster = match system.product() {
            System::Quartet => quartet::start_cluster(&dir, Service::Broker, nodes, &[]).await?,
            System::Kafka => kafka::start(&dir, system, nodes).await?,
            System::RabbitMq => rabbitmq::start(&dir, nodes).await?,
            System::Nats => {
                Cluster::ready(system, nats::start(&dir, system, nodes)?, Probe::Nats).await?
            }
            System::Redis => return self.start_redis(system, nodes).await,
            _ => bail!("the broker benchmark does not support {}", system.name()),
        };
        Ok(self.record(cluster, system.durability()))
    }

    pub(crate) async fn start_replicas(
        &self,
        nodes: u16,
        settings: Environment,
    ) -> anyhow::Result<Cluster> {
        let dir = self.prepare(System::Quartet)?;
        let cluster = quartet::start_cluster(&dir, Service::Replica, nodes, &settings).await?;
        Ok(self.record(cluster, REPLICA_DURABILITY))
    }

    /// Starts a Redis primary, as the first member, and its replicas.
    pub(crate) async fn start_redis(&self, system: System, nodes: u16) -> anyhow::Result<Cluster> {
        let members = redis::start(&self.prepare(system)?, system, nodes)?;
        Ok(self.record(Cluster::ready(system, members, Probe::Redis).await?, system.durability()))
    }

    /// Starts Webdis, as the first member, in front of a Redis primary with two replicas.
    pub(crate) async fn start_webdis(&self, system: System) -> anyhow::Result<Cluster> {
        let cluster = webdis::start(&self.prepare(system)?, system).await?;
        Ok(self.record(cluster, system.durability()))
    }

    /// Starts an nginx that serves `content` at [`nginx::PATH`].
    pub(crate) async fn start_nginx(&self, content: &str) -> anyhow::Result<Cluster> {
        let dir = self.prepare(System::Nginx)?;
        let cluster = nginx::start(&dir, System::Nginx, &[(nginx::PATH, content)]).await?;
        Ok(self.record(cluster, System::Nginx.durability()))
    }

    /// Starts the upstream for the proxies. It serves `files`, given as path and content.
    pub(crate) async fn start_backend(&self, files: &[(&str, &str)]) -> anyhow::Result<Cluster> {
        nginx::start(&self.prepare(System::Backend)?, System::Backend, files).await
    }

    /// Starts a proxy in front of `backend`. The gateway takes its routes from `settings` instead.
    pub(crate) async fn start_proxy(
        &self,
        system: System,
        backend: &Endpoint,
        settings: Environment,
    ) -> anyhow::Result<Cluster> {
        let dir = self.prepare(system)?;
        let (cluster, setup) = match system {
            System::Quartet => {
                let cluster = quartet::start_cluster(&dir, Service::Gateway, 1, &settings).await?;
                (cluster, "one core, default policies")
            }
            System::Nginx => (
                nginx::start_proxy(&dir, backend).await?,
                "one worker, pooled upstream connections",
            ),
            System::HaProxy => (haproxy::start(&dir, backend).await?, system.durability()),
            _ => bail!("the gateway benchmark does not support {}", system.name()),
        };
        Ok(self.record(cluster, setup))
    }

    /// Kills a cluster and deletes its data. This is faster than a clean shutdown, and the kernel
    /// does not write the cluster's unsynced data to disk during the next measurement.
    pub(crate) async fn discard(&self, cluster: Cluster) -> anyhow::Result<()> {
        let name = cluster.system.name();
        for process in cluster.into_processes() {
            process.discard().await?;
        }
        self.remove_all(&[name]).await
    }

    /// Returns the directory for PID files and other files that belong to no cluster.
    pub(crate) fn run_dir(&self) -> PathBuf {
        self.directory.join("run")
    }

    /// Removes every directory that the launcher created.
    pub(crate) async fn clean_up(&self) -> anyhow::Result<()> {
        let result =
            self.remove_all(&[&System::ALL.map(System::name)[..], &["run"]].concat()).await;
        // This fails, as intended, if the directory contains other files.
        let _ = fs::remove_dir(&self.directory);
        result
    }

    async fn remove_all(&self, names: &[&str]) -> anyhow::Result<()> {
        let mut result = Ok(());
        // Retry, because a process that was just killed may still be writing.
        let attempt = async || {
            result = names.iter().try_for_each(|name| remove(&self.directory.join(name)));
            Ok(result.is_ok().then_some(()))
        };
        poll(CLEAN_UP_INTERVAL, CLEAN_UP_TIMEOUT, attempt).await?;
        result
    }

    pub(crate) fn into_measured_systems(self) -> Vec<SystemInfo> {
        self.measured.into_inner()
    }

    /// Creates an empty directory for a cluster of `system`.
    fn prepare(&self, system: System) -> anyhow::Result<ClusterDir<'_>> {
        let directory = self.directory.join(system.name());
        remove(&directory)?;
        for path in [&self.run_dir(), &directory] {
            fs::create_dir_all(path)
                .with_context(|| format!("cannot create {}", path.display()))?;
        }
        let layout = Layout::new(&directory, self.port_offset)?;
        Ok(ClusterDir { layout, run_dir: self.run_dir(), programs: &self.programs })
    }

    /// Lists `system` in the report. It is served by a cluster that was started for another system.
    pub(crate) fn record_shared(&self, system: System, cluster: &Cluster) {
        let version = cluster.version.clone();
        self.record_info(SystemInfo { system, version, durability: system.durability() });
    }

    fn record(&self, cluster: Cluster, durability: &'static str) -> Cluster {
        let version = cluster.version.clone();
        self.record_info(SystemInfo { system: cluster.system, version, durability });
        cluster
    }

    fn record_info(&self, info: SystemInfo) {
        if !self.measured.borrow().contains(&info) {
            self.measured.borrow_mut().push(info);
        }
    }
}

/// Returns true if `program` exits successfully when run with `version_flag`.
pub(crate) fn can_run(program: &Path, version_flag: &str) -> bool {
    let output = std::process::Command::new(program).arg(version_flag).output();
    output.is_ok_and(|output| output.status.success())
}

fn remove(directory: &Path) -> anyhow::Result<()> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        result => result.with_context(|| format!("cannot remove {}", directory.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotation_puts_every_system_in_every_position() {
        let mut launcher = Launcher::new(PathBuf::new(), 0);
        launcher.baselines = vec![System::Nats, System::Redis];
        for position in 0..3 {
            let mut systems: Vec<_> = (1..=3).map(|run| launcher.systems(run)[position]).collect();
            systems.sort();
            assert_eq!(systems, [System::Quartet, System::Nats, System::Redis]);
        }
    }
}
