//! `quartet bench coordinator`: the same load on three coordinators and on three etcd servers.

pub(crate) mod args;

mod capacity;
mod dataset;
mod failover;
mod operations;
mod targets;
mod throughput;
mod watchers;

use std::path::PathBuf;

use serde::Serialize;

use super::host::Machine;
use super::load::Target;
use super::report::{self, Row};
use super::runner::{self, Findings, SystemInfo, in_turns};
use super::systems::{Cluster, Launcher, Member, System};
use super::target::Bar;
use args::{Against, CoordinatorArgs, Part};
use cli::cluster::{self, Node, Service};
use cli::output::{Output, note, say};

#[derive(Default, Serialize)]
struct Figures {
    /// Puts and gets.
    throughput: Vec<Row>,
    failover: Vec<failover::Failover>,
    watchers: Vec<watchers::Watching>,
    capacity: Vec<capacity::Capacity>,
}

/// Where the systems come from.
enum Source {
    /// Started for every run, without data.
    Launched(Launcher),
    /// Somebody else's.
    Running(Vec<String>),
}

pub(crate) async fn run(
    args: CoordinatorArgs,
    port_offset: u16,
    output: Output,
    stop: impl Future<Output = ()>,
) -> anyhow::Result<()> {
    let data = args.extent.directory()?;
    let machine = Machine::look(&data);
    let source = Source::new(&args, data, port_offset, &machine)?;
    let launcher = match &source {
        Source::Launched(launcher) => Some(launcher.clone()),
        Source::Running(_) => None,
    };
    let work = Box::pin(measure(&args, &source));
    runner::run(machine, launcher, work, output, stop).await
}

async fn measure(
    args: &CoordinatorArgs,
    source: &Source,
) -> anyhow::Result<(Figures, Vec<SystemInfo>)> {
    let (mut found, mut known) = (Figures::default(), Vec::new());
    if args.extent.wants(Part::Puts) || args.extent.wants(Part::Gets) {
        found.throughput = throughput::measure(args, source, &mut known).await?;
    }
    if args.extent.wants(Part::Watchers) {
        found.watchers = watchers::measure(args, source, &mut known).await?;
    }
    // The others need processes of ours.
    if matches!(source, Source::Running(_)) {
        return Ok((found, known));
    }
    if args.extent.wants(Part::Failover) {
        found.failover = failover::measure(args, source, &mut known).await?;
    }
    if args.extent.wants(Part::Capacity) {
        found.capacity = capacity::measure(args, source, &mut known).await?;
    }
    Ok((found, known))
}

impl Source {
    fn new(
        args: &CoordinatorArgs,
        directory: PathBuf,
        port_offset: u16,
        machine: &Machine,
    ) -> anyhow::Result<Self> {
        if !args.endpoints.is_empty() {
            return Ok(Self::Running(args.endpoints.clone()));
        }
        machine.check(&directory)?;
        let ports = cluster::Cluster::new(&directory, port_offset)?;
        let nodes: Vec<Node> =
            Node::all().filter(|node| node.service == Service::Coordinator).collect();
        cluster::ports::check_free(&ports, &nodes)?;
        let programs =
            [(System::Etcd, args.etcd.clone()), (System::Nginx, args.nginx.clone())].into();
        Ok(Self::Launched(Launcher { directory, port_offset, programs, settings: Vec::new() }))
    }

    /// What is measured in this run.
    fn systems(&self, args: &CoordinatorArgs, run: u8) -> Vec<System> {
        let peer = match (self, args.against) {
            (Self::Launched(_), Against::Etcd) => Some(System::Etcd),
            _ => None,
        };
        in_turns(peer, run)
    }

    async fn start(&self, system: System, known: &mut Vec<SystemInfo>) -> anyhow::Result<Cluster> {
        let cluster = match self {
            Self::Launched(launcher) => launcher.start(system).await?,
            Self::Running(urls) => {
                let member = |url: &String| {
                    anyhow::Ok(Member { target: Target::parse(url)?, process: None })
                };
                Cluster::attach(system, urls.iter().map(member).collect::<Result<_, _>>()?).await?
            }
        };
        SystemInfo::remember(&cluster, known);
        Ok(cluster)
    }

    /// `None` where there is no nginx, or nothing of ours to compare it with on this machine.
    async fn start_nginx(
        &self,
        content: &str,
        known: &mut Vec<SystemInfo>,
    ) -> anyhow::Result<Option<Cluster>> {
        let Self::Launched(launcher) = self else { return Ok(None) };
        if !launcher.has(System::Nginx) {
            note!("cannot run nginx; skipping the baseline for reads (set --nginx to include it)");
            return Ok(None);
        }
        let cluster = launcher.start_nginx(content).await?;
        SystemInfo::remember(&cluster, known);
        Ok(Some(cluster))
    }
}

impl Findings for Figures {
    fn judge(&self) -> Vec<Bar> {
        targets::judge(self)
    }

    fn print(&self) {
        if !self.throughput.is_empty() {
            say!(
                "\nPuts and gets of {}-byte values (closed loop); server CPU = leader + followers",
                dataset::VALUE_BYTES
            );
            report::print(&self.throughput);
        }
        if !self.failover.is_empty() {
            say!("\nLeader killed (SIGKILL): time to the next acknowledged write");
            failover::print(&self.failover);
        }
        if !self.watchers.is_empty() {
            say!("\nWatchers of one prefix: latency from put to event");
            watchers::print(&self.watchers);
        }
        if !self.capacity.is_empty() {
            say!("\nMemory and disk usage with {}-byte values", dataset::VALUE_BYTES);
            capacity::print(&self.capacity);
        }
    }
}
