//! `quartet bench broker`: compares the broker with Kafka, RabbitMQ, NATS JetStream and Redis
//! Streams.
//!
//! Each baseline is loaded through its usual client, and the broker over HTTP.

mod api;
pub(crate) mod args;
mod backlog;
mod cases;
mod cycle;
mod failover;
mod fanout;
mod publish;
mod table;
mod targets;
mod tools;
mod topics;

use anyhow::bail;
use cli::cluster::Service;
use serde::Serialize;

use crate::args::CommonArgs;
use crate::host::Machine;
use crate::runner::Suite;
use crate::systems::Launcher;
use crate::target::Target;
use args::{BrokerArgs, Part};

#[derive(Serialize)]
pub(crate) struct Results {
    publish: Vec<publish::Row>,
    cycle: Vec<table::Row>,
    topics: Vec<topics::Topics>,
    backlog: Option<backlog::Backlog>,
    fanout: Option<fanout::Fanout>,
    failover: Option<failover::Failover>,
}

impl Suite for BrokerArgs {
    type Results = Results;
    type Part = Part;

    const SERVICE: &str = "broker";

    fn common(&self) -> &CommonArgs<Part> {
        &self.common
    }

    fn prepare(&self, launcher: &mut Launcher, machine: &Machine) -> anyhow::Result<()> {
        machine.require_disk(&launcher.directory)?;
        for baseline in self.baselines()? {
            launcher.baselines.push(baseline.system);
            launcher.programs.insert(baseline.system.product(), baseline.server);
        }
        // All systems use the brokers' ports. RabbitMQ's epmd uses the first coordinator's.
        launcher.check_ports(|node| {
            matches!((node.service, node.number), (Service::Broker, _) | (Service::Coordinator, 1))
        })
    }

    async fn measure(&self, launcher: &Launcher) -> anyhow::Result<Results> {
        if let Some(nodes) = self.nodes.iter().find(|nodes| !matches!(nodes, 1 | 3)) {
            bail!("invalid value {nodes} for --nodes: use 1, 3 or 1,3");
        }
        let common = &self.common;
        Ok(Results {
            publish: common.run(Part::Publish, publish::measure(self, launcher)).await?,
            cycle: common.run(Part::Cycle, cycle::measure(self, launcher)).await?,
            topics: common.run(Part::Topics, topics::measure(self, launcher)).await?,
            backlog: common.run(Part::Backlog, backlog::measure(self, launcher)).await?,
            fanout: common.run(Part::Fanout, fanout::measure(self, launcher)).await?,
            failover: common.run(Part::Failover, failover::measure(self, launcher)).await?,
        })
    }

    fn targets(results: &Results) -> Vec<Target> {
        let mut all = Vec::new();
        all.extend(results.publish.iter().flat_map(targets::publish));
        all.extend(results.cycle.iter().flat_map(targets::cycle));
        all.extend(targets::topics(&results.topics));
        all.extend(results.backlog.iter().flat_map(targets::backlog));
        all.extend(results.fanout.iter().flat_map(targets::fanout));
        all.extend(results.failover.iter().flat_map(targets::failover));
        all
    }

    fn print(results: &Results) {
        table::print(publish::TITLE, results.publish.iter().map(|row| &row.result));
        table::print(cycle::TITLE, results.cycle.iter());
        topics::print(&results.topics);
        results.backlog.iter().for_each(backlog::print);
        results.fanout.iter().for_each(fanout::print);
        results.failover.iter().for_each(failover::print);
    }
}
