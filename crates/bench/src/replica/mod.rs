//! `quartet bench replica`: compares a primary and two replicas with Redis (writes) and nginx
//! (reads). Redis runs behind Webdis, so that both sides pay for HTTP. A single node is also
//! compared with Redis on its own protocol.

mod api;
pub(crate) mod args;
mod capacity;
mod failover;
mod lag;
mod one_node;
mod resync;
mod targets;
mod throughput;

use cli::cluster::Service;
use serde::Serialize;

use crate::args::CommonArgs;
use crate::host::Machine;
use crate::report::Row;
use crate::runner::Suite;
use crate::systems::{Launcher, System};
use crate::target::Target;
use args::{Part, ReplicaArgs};

#[derive(Default, Serialize)]
pub(crate) struct Results {
    throughput: Vec<Row>,
    one_node: Vec<Row>,
    lag: Option<lag::Lag>,
    #[serde(rename = "copy")]
    resync: Option<resync::Resync>,
    failover: Option<failover::Failover>,
    capacity: Option<capacity::Capacity>,
}

impl Suite for ReplicaArgs {
    type Results = Results;
    type Part = Part;

    const SERVICE: &str = "replica";

    fn common(&self) -> &CommonArgs<Part> {
        &self.common
    }

    fn prepare(&self, launcher: &mut Launcher, machine: &Machine) -> anyhow::Result<()> {
        machine.require_disk(&launcher.directory)?;
        // Redis uses the brokers' ports, and nginx the first coordinator's.
        launcher.check_ports(|node| {
            matches!(
                (node.service, node.number),
                (Service::Replica | Service::Broker, _) | (Service::Coordinator, 1)
            )
        })?;
        if self.alone {
            return Ok(());
        }
        if let Some(redis) = &self.redis_server {
            launcher.programs.insert(System::Redis, redis.clone());
            if let Some(webdis) = &self.webdis {
                launcher.programs.insert(System::Webdis, webdis.clone());
                launcher.baselines.extend([System::Webdis, System::WebdisDefault]);
            }
            if self.redis_benchmark.is_some() {
                launcher.baselines.extend([System::Redis, System::RedisDefault]);
            }
        }
        if self.common.includes(Part::Reads) {
            self.common.require(&self.nginx, "-v")?;
        }
        launcher.programs.insert(System::Nginx, self.nginx.clone());
        if launcher.is_installed(System::Nginx) {
            launcher.baselines.push(System::Nginx);
        }
        Ok(())
    }

    async fn measure(&self, launcher: &Launcher) -> anyhow::Result<Results> {
        let common = &self.common;
        let mut results = Results::default();
        if common.includes(Part::Reads) || common.includes(Part::Writes) {
            results.throughput = throughput::measure(self, launcher).await?;
        }
        results.one_node = common.run(Part::OneNode, one_node::measure(self, launcher)).await?;
        results.lag = common.run(Part::Lag, lag::measure(self, launcher)).await?;
        results.resync = common.run(Part::Copy, resync::measure(self, launcher)).await?;
        results.failover = common.run(Part::Failover, failover::measure(self, launcher)).await?;
        results.capacity = common.run(Part::Capacity, capacity::measure(self, launcher)).await?;
        Ok(results)
    }

    fn targets(results: &Results) -> Vec<Target> {
        let rows = results.throughput.iter().filter(|row| row.system == System::Quartet);
        let mut all: Vec<Target> = rows.filter_map(targets::throughput).collect();
        all.extend(results.one_node.iter().filter_map(targets::one_node));
        all.extend(results.lag.iter().map(targets::lag));
        all.extend(results.resync.iter().flat_map(targets::resync));
        all.extend(results.failover.iter().flat_map(targets::failover));
        all.extend(results.capacity.iter().flat_map(targets::capacity));
        all.extend(results.capacity.iter().flat_map(targets::overwrites));
        all
    }

    fn print(results: &Results) {
        throughput::print(&results.throughput);
        one_node::print(&results.one_node);
        results.lag.iter().for_each(lag::print);
        results.resync.iter().for_each(resync::print);
        results.failover.iter().for_each(failover::print);
        results.capacity.iter().for_each(capacity::print);
    }
}
