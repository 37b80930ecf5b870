//! `quartet bench gateway`: compares the gateway with nginx and HAProxy, in front of the same
//! upstream.
//!
//! The proxy has one core to itself. The upstream and the load generator share another, and are the
//! bottleneck. The main result is therefore the proxy's CPU time per request, not the request rate.

pub(crate) mod args;
mod changes;
mod http2;
mod idle;
mod latency;
mod proxies;
mod targets;
mod throughput;

use anyhow::ensure;
use cli::cluster::Service;
use serde::Serialize;

use crate::args::CommonArgs;
use crate::host::{self, Machine};
use crate::report::{self, Row};
use crate::runner::Suite;
use crate::systems::{Launcher, System};
use crate::target::Target;
use args::{GatewayArgs, Part};
use proxies::{LOAD_CORE, Proxies};

#[derive(Default, Serialize)]
pub(crate) struct Results {
    throughput: Vec<Row>,
    latency: Option<latency::Latency>,
    idle: Option<idle::Idle>,
    changes: Option<changes::Changes>,
}

impl Suite for GatewayArgs {
    type Results = Results;
    type Part = Part;

    const SERVICE: &str = "gateway";

    fn common(&self) -> &CommonArgs<Part> {
        &self.common
    }

    fn prepare(&self, launcher: &mut Launcher, machine: &Machine) -> anyhow::Result<()> {
        ensure!(
            machine.cores >= 2,
            "the gateway benchmark needs 2 CPU cores, one for the proxy and one for the load; only \
             1 is available"
        );
        host::raise_open_files();
        host::pin_to_core(LOAD_CORE, std::process::id())?;
        // The upstream uses the first coordinator's port.
        launcher.check_ports(|node| {
            node.number == 1 && matches!(node.service, Service::Coordinator | Service::Gateway)
        })?;
        launcher.programs =
            [(System::Nginx, self.nginx.clone()), (System::HaProxy, self.haproxy.clone())].into();
        ensure!(
            launcher.is_installed(System::Nginx),
            "cannot run `{}`, which serves as the upstream; install nginx or set --nginx",
            self.nginx.display()
        );
        if !self.alone {
            self.common.require(&self.haproxy, "-v")?;
        }
        if self.common.includes(Part::Http2) {
            self.common.require(&self.h2load, "--version")?;
        }
        let is_compared = |system: &System| !self.alone && launcher.is_installed(*system);
        launcher.baselines =
            [System::Nginx, System::HaProxy].into_iter().filter(is_compared).collect();
        Ok(())
    }

    async fn measure(&self, launcher: &Launcher) -> anyhow::Result<Results> {
        let common = &self.common;
        let backend = proxies::start_backend(launcher).await?;
        let proxies = Proxies { launcher, backend: backend.endpoint(0) };
        let mut results = Results::default();
        if [Part::Small, Part::Http2, Part::Large].into_iter().any(|part| common.includes(part)) {
            results.throughput = throughput::measure(self, &proxies).await?;
        }
        results.latency = common.run(Part::Latency, latency::measure(self, &proxies)).await?;
        results.idle = common.run(Part::Idle, idle::measure(self, &proxies)).await?;
        results.changes = common.run(Part::Changes, changes::measure(&proxies)).await?;
        backend.stop().await?;
        Ok(results)
    }

    fn targets(results: &Results) -> Vec<Target> {
        let mut all = targets::throughput(&results.throughput);
        all.extend(results.latency.iter().filter_map(targets::latency));
        all.extend(results.idle.iter().filter_map(targets::idle));
        all.extend(results.changes.iter().flat_map(targets::changes));
        all
    }

    fn print(results: &Results) {
        report::print(throughput::TITLE, &results.throughput);
        results.latency.iter().for_each(latency::print);
        results.idle.iter().for_each(idle::print);
        results.changes.iter().for_each(changes::print);
    }
}
