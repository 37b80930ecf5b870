//! `quartet bench coordinator`: compares three coordinators with three etcd servers.

pub(crate) mod args;
mod capacity;
mod dataset;
mod failover;
mod operations;
mod targets;
mod throughput;
mod watchers;

use cli::cluster::Service;
use serde::Serialize;

use crate::args::CommonArgs;
use crate::host::Machine;
use crate::report::Row;
use crate::runner::Suite;
use crate::systems::{Launcher, System};
use crate::target::Target;
use args::{Against, CoordinatorArgs, Part};

#[derive(Default, Serialize)]
pub(crate) struct Results {
    throughput: Vec<Row>,
    failover: Vec<failover::Failover>,
    watchers: Vec<watchers::WatchResult>,
    capacity: Vec<capacity::Capacity>,
}

impl Suite for CoordinatorArgs {
    type Results = Results;
    type Part = Part;

    const SERVICE: &str = "coordinator";

    fn common(&self) -> &CommonArgs<Part> {
        &self.common
    }

    fn prepare(&self, launcher: &mut Launcher, machine: &Machine) -> anyhow::Result<()> {
        if !self.endpoints.is_empty() {
            launcher.external_urls.clone_from(&self.endpoints);
            return Ok(());
        }
        machine.require_disk(&launcher.directory)?;
        launcher.programs =
            [(System::Etcd, self.etcd.clone()), (System::Nginx, self.nginx.clone())].into();
        if !self.alone && self.common.includes(Part::Gets) {
            self.common.require(&self.nginx, "-v")?;
        }
        let is_compared = !self.alone && self.against == Against::Etcd;
        launcher.baselines.extend(is_compared.then_some(System::Etcd));
        launcher.check_ports(|node| node.service == Service::Coordinator)
    }

    async fn measure(&self, launcher: &Launcher) -> anyhow::Result<Results> {
        let common = &self.common;
        let mut results = Results::default();
        if common.includes(Part::Puts) || common.includes(Part::Gets) {
            results.throughput = throughput::measure(self, launcher).await?;
        }
        results.watchers = common.run(Part::Watchers, watchers::measure(self, launcher)).await?;
        // The remaining scenarios need access to the server processes.
        if self.endpoints.is_empty() {
            results.failover =
                common.run(Part::Failover, failover::measure(self, launcher)).await?;
            results.capacity =
                common.run(Part::Capacity, capacity::measure(self, launcher)).await?;
        }
        Ok(results)
    }

    fn targets(results: &Results) -> Vec<Target> {
        let mut all = targets::throughput(&results.throughput);
        let failover = results.failover.iter().filter(|result| result.system == System::Quartet);
        all.extend(failover.flat_map(targets::failover));
        let watchers = results.watchers.iter().filter(|result| result.system == System::Quartet);
        all.extend(watchers.flat_map(targets::watchers));
        all
    }

    fn print(results: &Results) {
        throughput::print(&results.throughput);
        failover::print(&results.failover);
        watchers::print(&results.watchers);
        capacity::print(&results.capacity);
    }
}
