//! `quartet bench replica`: a primary and two replicas, next to Redis and nginx.
//!
//! Redis answers through an HTTP server of its own, so that both sides pay for HTTP. Where no peer is
//! named, the figure stands for itself.

pub(crate) mod args;

mod api;

mod capacity;
mod failover;
mod lag;
mod resync;
mod throughput;

mod targets;

use anyhow::bail;
use serde::Serialize;

use super::host::Machine;
use super::report::{self, Row};
use super::runner::{self, Findings, SystemInfo, in_turns};
use super::systems::{Cluster, Launcher, System};
use super::target::Bar;
use args::{Part, ReplicaArgs};
use cli::cluster::{self, Node, Service};
use cli::output::{Output, say};

/// Unlike our other services this one lets every write choose.
const DURABILITY: &str = "acknowledges `async` writes after fdatasync on the primary, as Redis \
                          does, and `quorum` writes after fdatasync on a majority";

#[derive(Default, Serialize)]
struct Figures {
    /// Reads and writes.
    throughput: Vec<Row>,
    lag: Option<lag::Lag>,
    copy: Option<resync::FullCopy>,
    failover: Option<failover::Failover>,
    capacity: Option<capacity::Capacity>,
}

/// Where the systems come from, and which ones were there.
struct Source {
    launcher: Launcher,
    peers: Vec<System>,
    known: Vec<SystemInfo>,
}

pub(crate) async fn run(
    args: ReplicaArgs,
    port_offset: u16,
    output: Output,
    stop: impl Future<Output = ()>,
) -> anyhow::Result<()> {
    let data = args.extent.directory()?;
    let machine = Machine::look(&data);
    machine.check(&data)?;
    let source = Source::new(&args, data, port_offset)?;
    let launcher = source.launcher.clone();
    let work = Box::pin(measure(&args, source));
    runner::run(machine, Some(launcher), work, output, stop).await
}

async fn measure(
    args: &ReplicaArgs,
    mut source: Source,
) -> anyhow::Result<(Figures, Vec<SystemInfo>)> {
    let mut found = Figures::default();
    if args.extent.wants(Part::Reads) || args.extent.wants(Part::Writes) {
        found.throughput = throughput::measure(args, &mut source).await?;
    }
    if args.extent.wants(Part::Lag) {
        found.lag = Some(lag::measure(args, &mut source).await?);
    }
    if args.extent.wants(Part::Copy) {
        found.copy = Some(resync::measure(args, &mut source).await?);
    }
    if args.extent.wants(Part::Failover) {
        found.failover = Some(failover::measure(args, &mut source).await?);
    }
    if args.extent.wants(Part::Capacity) {
        found.capacity = Some(capacity::measure(args, &mut source).await?);
    }
    Ok((found, source.known))
}

impl Source {
    fn new(
        args: &ReplicaArgs,
        directory: std::path::PathBuf,
        port_offset: u16,
    ) -> anyhow::Result<Self> {
        let ports = cluster::Cluster::new(&directory, port_offset)?;
        // Redis has those of the brokers, nginx that of a coordinator.
        let nodes: Vec<Node> = Node::all()
            .filter(|node| match node.service {
                Service::Replica | Service::Broker => true,
                Service::Coordinator => node.number == 1,
                Service::Gateway => false,
            })
            .collect();
        cluster::ports::check_free(&ports, &nodes)?;
        let others =
            [(System::Redis, &args.redis_server), (System::Webdis, &args.webdis)].into_iter();
        let others = others.filter_map(|(system, program)| Some((system, program.clone()?)));
        let programs = others.chain([(System::Nginx, args.nginx.clone())]).collect();
        let launcher = Launcher { directory, port_offset, programs, settings: Vec::new() };
        let mut peers = Vec::new();
        if !args.alone && args.redis_server.is_some() && args.webdis.is_some() {
            peers.push(System::Webdis);
        }
        if !args.alone && launcher.has(System::Nginx) {
            peers.push(System::Nginx);
        }
        Ok(Self { launcher, peers, known: Vec::new() })
    }

    /// What is measured in this run.
    fn systems(&self, run: u8) -> Vec<System> {
        in_turns(self.peers.iter().copied(), run)
    }

    /// A primary and two replicas, or what they are compared with.
    async fn start(&mut self, system: System) -> anyhow::Result<Cluster> {
        let cluster = match system {
            System::Quartet => self.launcher.start_replicas(3).await?,
            System::Webdis => self.launcher.start_webdis().await?,
            System::Nginx => {
                let value = api::value(0, throughput::VALUE_BYTES);
                self.launcher.start_nginx(&value).await?
            }
            _ => bail!("the replica benchmark does not support {}", system.name()),
        };
        Ok(self.remember(cluster))
    }

    /// Three nodes with settings that are not the defaults.
    async fn start_with(&mut self, settings: &[(&'static str, &str)]) -> anyhow::Result<Cluster> {
        let settings = settings.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
        let launcher = Launcher { settings, ..self.launcher.clone() };
        let cluster = launcher.start_replicas(3).await?;
        Ok(self.remember(cluster))
    }

    /// A node that replicates to nobody.
    async fn start_alone(&mut self) -> anyhow::Result<Cluster> {
        let cluster = self.launcher.start_replicas(1).await?;
        Ok(self.remember(cluster))
    }

    fn remember(&mut self, cluster: Cluster) -> Cluster {
        match cluster.system {
            System::Quartet => SystemInfo::remember_with(&cluster, DURABILITY, &mut self.known),
            _ => SystemInfo::remember(&cluster, &mut self.known),
        }
        cluster
    }
}

impl Findings for Figures {
    fn judge(&self) -> Vec<Bar> {
        targets::judge(self)
    }

    fn print(&self) {
        if !self.throughput.is_empty() {
            say!(
                "\nReads and writes of {}-byte values (closed loop); each key of a batch counts as \
                 a request\nServer CPU lists the server that receives the requests first",
                throughput::VALUE_BYTES
            );
            report::print(&self.throughput);
        }
        if let Some(one) = &self.lag {
            say!(
                "\nReplication lag under load: time from an acknowledgement until a replica serves \
                 the write"
            );
            lag::print(one);
        }
        if let Some(one) = &self.copy {
            say!("\nFull resync of a replica with an empty data directory");
            resync::print(one);
        }
        if let Some(one) = &self.failover {
            say!(
                "\nFailover: longest write per switchover, and time to the next acknowledged write \
                 after SIGKILL"
            );
            failover::print(one);
        }
        if let Some(one) = &self.capacity {
            say!("\nMemory, disk usage and restart time, 1 node");
            capacity::print(one);
        }
    }
}
