//! `quartet bench broker`: the same work on brokers, RabbitMQ, NATS JetStream and Redis Streams.
//!
//! Each peer is driven by its usual client, ours by HTTP. Where no peer is named, the figure stands
//! for itself.

pub(crate) mod args;

mod api;
mod table;
mod tools;

mod backlog;
mod cycle;
mod failover;
mod fanout;
mod publish;
mod topics;

mod targets;

use anyhow::bail;
use serde::Serialize;

use super::host::Machine;
use super::runner::{self, Findings, SystemInfo, in_turns};
use super::systems::{Cluster, Launcher, System};
use super::target::Bar;
use args::{BrokerArgs, Part, Peer};
use cli::cluster::{self, Node, Service};
use cli::output::{Output, say};

#[derive(Default, Serialize)]
struct Figures {
    publish: Vec<table::Row>,
    cycle: Vec<table::Row>,
    topics: Vec<topics::Topics>,
    backlog: Option<backlog::Backlog>,
    fanout: Option<fanout::Fanout>,
    failover: Option<failover::Failover>,
}

/// Where the systems come from, and which ones were there.
struct Source {
    launcher: Launcher,
    peers: Vec<Peer>,
    known: Vec<SystemInfo>,
}

pub(crate) async fn run(
    args: BrokerArgs,
    port_offset: u16,
    output: Output,
    stop: impl Future<Output = ()>,
) -> anyhow::Result<()> {
    let data = args.extent.directory()?;
    let machine = Machine::look(&data);
    machine.check(&data)?;
    let peers = args.peers();
    let programs = peers.iter().map(|peer| (peer.system, peer.server.clone())).collect();
    let launcher = Launcher { directory: data, port_offset, programs, settings: Vec::new() };
    check_ports(&launcher)?;
    let source = Source { launcher, peers, known: Vec::new() };
    let launcher = source.launcher.clone();
    let work = Box::pin(measure(&args, source));
    runner::run(machine, Some(launcher), work, output, stop).await
}

/// Those of the brokers serve all; RabbitMQ needs one more.
fn check_ports(launcher: &Launcher) -> anyhow::Result<()> {
    let ports = cluster::Cluster::new(&launcher.directory, launcher.port_offset)?;
    let nodes: Vec<Node> = Node::all()
        .filter(|node| match node.service {
            Service::Broker => true,
            Service::Coordinator => node.number == 1,
            Service::Replica | Service::Gateway => false,
        })
        .collect();
    cluster::ports::check_free(&ports, &nodes)
}

async fn measure(
    args: &BrokerArgs,
    mut source: Source,
) -> anyhow::Result<(Figures, Vec<SystemInfo>)> {
    if let Some(nodes) = args.nodes.iter().find(|nodes| !matches!(nodes, 1 | 3)) {
        bail!("invalid value {nodes} for --nodes: use 1, 3 or 1,3");
    }
    let mut found = Figures::default();
    if args.extent.wants(Part::Publish) {
        found.publish = publish::measure(args, &mut source).await?;
    }
    if args.extent.wants(Part::Cycle) {
        found.cycle = cycle::measure(args, &mut source).await?;
    }
    if args.extent.wants(Part::Topics) {
        found.topics = topics::measure(args, &mut source).await?;
    }
    if args.extent.wants(Part::Backlog) {
        found.backlog = backlog::measure(args, &mut source).await?;
    }
    if args.extent.wants(Part::Fanout) {
        found.fanout = Some(fanout::measure(args, &mut source).await?);
    }
    if args.extent.wants(Part::Failover) {
        found.failover = Some(failover::measure(args, &mut source).await?);
    }
    Ok((found, source.known))
}

impl Source {
    /// What is measured in this run.
    fn systems(&self, run: u8) -> Vec<System> {
        in_turns(self.peers.iter().map(|peer| peer.system), run)
    }

    /// `None`: it is Quartet.
    fn peer(&self, system: System) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.system == system)
    }

    async fn start(&mut self, system: System, nodes: u16) -> anyhow::Result<Cluster> {
        let cluster = self.launcher.start_brokers(system, nodes).await?;
        SystemInfo::remember(&cluster, &mut self.known);
        Ok(cluster)
    }
}

impl Findings for Figures {
    fn judge(&self) -> Vec<Bar> {
        targets::judge(self)
    }

    fn print(&self) {
        if !self.publish.is_empty() {
            say!("\nPublish throughput to one topic, queue or stream (closed loop)");
            table::print(&self.publish);
        }
        if !self.cycle.is_empty() {
            say!(
                "\nQueue throughput (producers + consumers): acknowledged messages, and latency \
                 from send to receive"
            );
            table::print(&self.cycle);
        }
        if !self.topics.is_empty() {
            say!("\nConcurrent publishes to many topics, 1 node");
            topics::print(&self.topics);
        }
        if let Some(one) = &self.backlog {
            say!("\nQueue with a large backlog, 1 node");
            backlog::print(one);
        }
        if let Some(one) = &self.fanout {
            say!("\nSSE readers of one topic, 1 node: latency from publish to delivery");
            fanout::print(one);
        }
        if let Some(one) = &self.failover {
            say!("\nLeader killed (SIGKILL), 3 nodes: time to the next acknowledged publish");
            failover::print(one);
        }
    }
}
