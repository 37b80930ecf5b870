//! `quartet bench gateway`: the gateway, nginx and HAProxy in front of the same server.
//!
//! The proxy has the second core for itself; the server behind it and the generator share the first
//! one and are its limit. So what counts is the CPU time that the proxy takes for a request, and the
//! rate is shown beside it.

pub(crate) mod args;

mod changes;
mod http2;
mod idle;
mod latency;
mod targets;
mod throughput;

use std::path::PathBuf;

use anyhow::{Context, ensure};
use serde::Serialize;

use super::host::{self, Machine};
use super::load::Target;
use super::report::{self, Row};
use super::runner::{self, Findings, SystemInfo, in_turns};
use super::systems::{Cluster, Launcher, System, nginx};
use super::target::Bar;
use args::{GatewayArgs, Part};
use cli::cluster::{self, Node, Service};
use cli::output::{Output, say};

/// Of the generator and of the server behind the proxies.
const FIRST_CORE: usize = 0;
/// Of the proxy.
const SECOND_CORE: usize = 1;

/// What the server behind the proxies answers.
const SMALL_BYTES: usize = 256;
const LARGE_BYTES: usize = 1 << 20;
const LARGE_PATH: &str = "/large";

#[derive(Default, Serialize)]
struct Figures {
    throughput: Vec<Row>,
    latency: Option<latency::Latency>,
    idle: Option<idle::Idle>,
    changes: Option<changes::Changes>,
}

/// Where the proxies come from, and which ones were there.
struct Source {
    launcher: Launcher,
    peers: Vec<System>,
    known: Vec<SystemInfo>,
}

pub(crate) async fn run(
    args: GatewayArgs,
    port_offset: u16,
    output: Output,
    stop: impl Future<Output = ()>,
) -> anyhow::Result<()> {
    let data = args.extent.directory()?;
    let machine = Machine::look(&data);
    ensure!(
        machine.cores >= 2,
        "the gateway benchmark needs 2 CPU cores, one for the proxy and one for the load; only 1 \
         is available"
    );
    host::raise_open_files();
    host::keep_on(FIRST_CORE, std::process::id())?;
    let source = Source::new(&args, data, port_offset)?;
    let launcher = source.launcher.clone();
    let work = Box::pin(measure(&args, source));
    runner::run(machine, Some(launcher), work, output, stop).await
}

async fn measure(
    args: &GatewayArgs,
    mut source: Source,
) -> anyhow::Result<(Figures, Vec<SystemInfo>)> {
    let (small, large) = ("x".repeat(SMALL_BYTES), "x".repeat(LARGE_BYTES));
    let files = [(nginx::PATH, small.as_str()), (LARGE_PATH, large.as_str())];
    let backend = source.launcher.start_backend(&files).await?;
    let target = backend.members[0].target.clone();
    let mut found = Figures::default();
    if [Part::Small, Part::Http2, Part::Large].into_iter().any(|part| args.extent.wants(part)) {
        found.throughput = throughput::measure(args, &mut source, &target).await?;
    }
    if args.extent.wants(Part::Latency) {
        found.latency = Some(latency::measure(args, &mut source, &target).await?);
    }
    if args.extent.wants(Part::Idle) {
        found.idle = Some(idle::measure(args, &mut source, &target).await?);
    }
    if args.extent.wants(Part::Changes) {
        found.changes = Some(changes::measure(args, &mut source, &target).await?);
    }
    backend.stop().await?;
    Ok((found, source.known))
}

impl Source {
    fn new(args: &GatewayArgs, directory: PathBuf, port_offset: u16) -> anyhow::Result<Self> {
        let ports = cluster::Cluster::new(&directory, port_offset)?;
        // The server behind the proxies has that of a coordinator.
        let nodes = [Service::Coordinator, Service::Gateway];
        let nodes = nodes.map(|service| Node { service, number: 1 });
        cluster::ports::check_free(&ports, &nodes)?;
        let programs =
            [(System::Nginx, args.nginx.clone()), (System::HaProxy, args.haproxy.clone())];
        let programs = programs.into_iter().collect();
        let launcher = Launcher { directory, port_offset, programs, settings: Vec::new() };
        ensure!(
            launcher.has(System::Nginx),
            "cannot run `{}`, which serves as the upstream; install nginx or set --nginx",
            args.nginx.display()
        );
        let peers = [System::Nginx, System::HaProxy].into_iter();
        let peers = peers.filter(|peer| !args.alone && launcher.has(*peer)).collect();
        Ok(Self { launcher, peers, known: Vec::new() })
    }

    /// What is measured in this run.
    fn systems(&self, run: u8) -> Vec<System> {
        in_turns(self.peers.iter().copied(), run)
    }

    /// A proxy on its own core. `policy`: of the only route, if it is ours.
    async fn start(
        &mut self,
        system: System,
        backend: &Target,
        policy: &str,
    ) -> anyhow::Result<Cluster> {
        let mut launcher = self.launcher.clone();
        if system == System::Quartet {
            self.write_routes(backend, policy)?;
            launcher.settings = self.settings(backend, policy);
        }
        let cluster = launcher.start_proxy(system, backend).await?;
        let process = cluster.members[0]
            .process
            .as_ref()
            .context("the benchmark did not start this server")?;
        host::keep_on(SECOND_CORE, process.pid())?;
        let promise = match system {
            System::Quartet => "one core, default policies",
            System::Nginx => "one worker, pooled upstream connections",
            _ => system.durability(),
        };
        SystemInfo::remember_with(&cluster, promise, &mut self.known);
        Ok(cluster)
    }

    fn settings(&self, backend: &Target, policy: &str) -> Vec<(&'static str, String)> {
        let file = self.routes_file().to_string_lossy().into_owned();
        let mut settings = vec![
            ("QUARTET_ROUTES_FILE", file),
            // More than are there, so that none is closed in between.
            ("QUARTET_POOL__MAX_IDLE", "1024".to_owned()),
            ("QUARTET_LIMITS__MAX_CONNECTIONS", "20000".to_owned()),
            ("QUARTET_LIMITS__ADDRESS_SHARE", "1".to_owned()),
        ];
        if policy != DEFAULTS {
            settings.push(("QUARTET_TELEMETRY__OTLP_ENDPOINT", format!("http://{backend}")));
            settings.push(("QUARTET_TELEMETRY__SAMPLE_RATIO", "0.01".to_owned()));
        }
        settings
    }

    fn routes_file(&self) -> PathBuf {
        self.launcher.directory.join("run").join("routes.toml")
    }

    /// Replaces the file that a running gateway looks at.
    fn write_routes(&self, backend: &Target, policy: &str) -> anyhow::Result<()> {
        let (file, text) = (self.routes_file(), routes(backend, policy));
        let new = file.with_extension("new");
        std::fs::create_dir_all(self.launcher.directory.join("run"))
            .and_then(|()| std::fs::write(&new, text))
            .and_then(|()| std::fs::rename(&new, &file))
            .with_context(|| format!("cannot write {}", file.display()))
    }
}

/// A route without anything of its own.
const DEFAULTS: &str = "";
/// None of these limits is reached.
const ALL_POLICIES: &str = "policy = { adaptive_limit = true, max_in_flight = 100000, \
                            rate_limit = { requests = 1000000, burst = 1000000 } }\n";

fn routes(backend: &Target, more: &str) -> String {
    format!(
        "[upstreams.bench]\nendpoints = [\"http://{backend}\"]\n\n\
         [routes.bench]\nmatch = {{ host = \"127.0.0.1\" }}\nservice = \"bench\"\n{more}"
    )
}

impl Findings for Figures {
    fn judge(&self) -> Vec<Bar> {
        targets::judge(self)
    }

    fn print(&self) {
        if !self.throughput.is_empty() {
            say!(
                "\nRequests through a proxy on one core (closed loop); server CPU is the proxy's\n\
                 The load generator and the upstream share a second core; OTHER CORES includes the \
                 upstream"
            );
            report::print(&self.throughput);
        }
        if let Some(one) = &self.latency {
            say!("\nAdded latency at {} requests per second", latency::RATE);
            latency::print(one);
        }
        if let Some(one) = &self.idle {
            say!("\nResident memory before and after opening idle connections");
            idle::print(one);
        }
        if let Some(one) = &self.changes {
            say!("\nRoutes changing every second under load");
            changes::print(one);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_route_has_its_policy() {
        let backend = Target::parse("http://127.0.0.1:9").unwrap();
        let text = routes(&backend, ALL_POLICIES);
        assert!(text.contains("endpoints = [\"http://127.0.0.1:9\"]"), "{text}");
        assert!(text.ends_with("service = \"bench\"\npolicy = { adaptive_limit = true, max_in_flight = 100000, rate_limit = { requests = 1000000, burst = 1000000 } }\n"), "{text}");
    }
}
