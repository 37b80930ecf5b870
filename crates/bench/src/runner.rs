//! What all benches share: how long they measure, where, and how they start, end and report.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use clap::{Args, ValueEnum};
use serde::Serialize;

use super::host::Machine;
use super::systems::{Cluster, Launcher, System};
use super::target::{self, Bar};
use cli::output::{Output, note, say};

/// What to measure, how long, and where. `P`: what can be measured alone.
#[derive(Debug, Args)]
pub(crate) struct Extent<P: ValueEnum + Send + Sync + 'static> {
    /// Run only these parts (comma-separated). Default: all parts.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "PART,…")]
    only: Vec<P>,
    /// Use fewer, shorter runs and smaller data sets, to check the setup and get rough results.
    #[arg(long, visible_alias = "quick")]
    pub(crate) short: bool,
    /// Duration of each throughput or latency measurement, in seconds
    /// [default: 3, or 1 with --short].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: Option<u64>,
    /// Number of runs, each with new server processes. Tables show medians. Some parts, such as
    /// failover, always run once [default: 3, or 1 with --short].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=99))]
    runs: Option<u8>,
    /// Directory for the servers' data and logs. It must be on a disk, because fsync does nothing
    /// on an in-memory file system.
    #[arg(long, default_value = "data/bench", value_name = "DIR")]
    data: PathBuf,
}

impl<P: ValueEnum + Send + Sync + PartialEq + 'static> Extent<P> {
    pub(crate) fn wants(&self, part: P) -> bool {
        self.only.is_empty() || self.only.contains(&part)
    }

    pub(crate) fn window(&self) -> Duration {
        Duration::from_secs(self.seconds.unwrap_or(if self.short { 1 } else { 3 }))
    }

    pub(crate) fn runs(&self) -> u8 {
        self.runs.unwrap_or(if self.short { 1 } else { 3 })
    }

    /// The absolute path of [`Self::data`]: the processes have working directories of their own.
    pub(crate) fn directory(&self) -> anyhow::Result<PathBuf> {
        std::path::absolute(&self.data)
            .with_context(|| format!("cannot resolve --data {}", self.data.display()))
    }
}

/// What was measured, of which version, and what its acknowledgements promise.
#[derive(Clone, PartialEq, Serialize)]
pub(crate) struct SystemInfo {
    system: System,
    version: String,
    durability: &'static str,
}

impl SystemInfo {
    pub(crate) fn remember(cluster: &Cluster, known: &mut Vec<Self>) {
        Self::remember_with(cluster, cluster.system.durability(), known);
    }

    pub(crate) fn remember_with(
        cluster: &Cluster,
        durability: &'static str,
        known: &mut Vec<Self>,
    ) {
        let info = Self { system: cluster.system, version: cluster.version.clone(), durability };
        if !known.contains(&info) {
            known.push(info);
        }
    }
}

/// Quartet and those that it is compared with, in the order of this run: nobody always has the
/// machine as the same other left it.
pub(crate) fn in_turns(peers: impl IntoIterator<Item = System>, run: u8) -> Vec<System> {
    let mut systems: Vec<System> = [System::Quartet].into_iter().chain(peers).collect();
    let count = systems.len();
    systems.rotate_left(usize::from(run) % count);
    systems
}

/// The figures of one bench.
pub(crate) trait Findings: Serialize {
    /// What has to be reached, and whether it was. Of what was not measured, nothing is said.
    fn judge(&self) -> Vec<Bar>;
    /// Tables with a line above each.
    fn print(&self);
}

/// Everything that was found out. What `--output json` prints.
#[derive(Serialize)]
struct Report<F> {
    machine: Machine,
    systems: Vec<SystemInfo>,
    #[serde(flatten)]
    findings: F,
    bars: Vec<Bar>,
}

/// Measures until done or until `stop`, and reports. `launcher` has started what is measured, if
/// that was not somebody else.
pub(crate) async fn run<F: Findings>(
    machine: Machine,
    launcher: Option<Launcher>,
    measure: impl Future<Output = anyhow::Result<(F, Vec<SystemInfo>)>>,
    output: Output,
    stop: impl Future<Output = ()>,
) -> anyhow::Result<()> {
    let found = tokio::select! {
        found = measure => Some(found),
        // Dropping the work kills the servers, and the clients.
        () = stop => None,
    };
    match (&launcher, &found) {
        (Some(launcher), Some(Err(_))) => {
            note!("logs and data are kept in {}", launcher.directory.display());
        }
        (Some(launcher), _) => launcher.clean_up().await?,
        (None, _) => {}
    }
    let (findings, systems) = found.context("interrupted")??;
    let bars = findings.judge();
    let report = Report { machine, systems, findings, bars };
    match output {
        Output::Json => output.json(&report),
        Output::Table => {
            report.print();
            Ok(())
        }
    }
}

impl<F: Findings> Report<F> {
    fn print(&self) {
        self.machine.print();
        for info in &self.systems {
            say!("{} {}: {}", info.system.name(), info.version, info.durability);
        }
        self.findings.print();
        if !self.bars.is_empty() {
            say!("");
            target::print(&self.bars);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everybody_follows_everybody_else_at_some_time() {
        let peers = [System::Nats, System::Redis];
        let orders: Vec<Vec<System>> = (1..=3).map(|run| in_turns(peers, run)).collect();
        for position in 0..3 {
            let mut at: Vec<System> = orders.iter().map(|order| order[position]).collect();
            at.sort();
            assert_eq!(at, [System::Quartet, System::Nats, System::Redis]);
        }
    }
}
