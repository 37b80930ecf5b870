//! Command-line arguments that the suites share.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, ValueEnum};
use cli::output::note;

use crate::load::{Endpoint, Load, Requests};
use crate::systems::can_run;

/// Scenario selection, duration and data directory. `P` lists the suite's scenarios.
#[derive(Debug, Args)]
pub(crate) struct CommonArgs<P: ValueEnum + Send + Sync + 'static> {
    /// Run only these parts (comma-separated). Default: all parts.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "PART,…")]
    only: Vec<P>,
    /// Use fewer, shorter runs and smaller data sets, to check the setup and get rough results.
    #[arg(long, visible_alias = "quick")]
    short: bool,
    /// Duration of each throughput or latency measurement, in seconds [default: 3, or 1 with
    /// --short].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: Option<u64>,
    /// Number of runs, each with new server processes. Tables show medians. Some parts, such as
    /// failover, always run once, and Kafka keeps its warmed-up processes [default: 3, or 1 with --short].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=99))]
    runs: Option<u8>,
    /// Directory for the servers' data and logs. It must be on a disk, because fsync does nothing
    /// on an in-memory file system.
    #[arg(long, default_value = "data/bench", value_name = "DIR")]
    pub(crate) data: PathBuf,
    /// Also write the report to this file, in the format of `--output json`.
    #[arg(long, value_name = "FILE")]
    pub(crate) save: Option<PathBuf>,
    /// Skip the measurements that need nginx, HAProxy or h2load if that program is not installed.
    #[arg(long)]
    allow_incomplete: bool,
}

#[derive(Debug, Args)]
pub(crate) struct GeneratorArgs {
    /// Number of load generator threads. They share the machine's CPU cores with the servers.
    #[arg(long, default_value = "1", value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=64))]
    threads: u8,
}

impl GeneratorArgs {
    /// Creates a load that runs on the configured number of threads.
    pub(crate) fn load(
        &self,
        endpoints: Vec<Endpoint>,
        connections: u16,
        requests: Arc<Requests>,
        length: Duration,
    ) -> Load {
        Load::new(endpoints, connections, requests, length, self.threads)
    }
}

impl<P: ValueEnum + Send + Sync + PartialEq + 'static> CommonArgs<P> {
    pub(crate) fn includes(&self, part: P) -> bool {
        self.only.is_empty() || self.only.contains(&part)
    }

    /// Fails if a program that a selected measurement needs cannot run, unless the user accepts that.
    pub(crate) fn require(&self, program: &Path, version_flag: &str) -> anyhow::Result<()> {
        if can_run(program, version_flag) {
            return Ok(());
        }
        let program = program.display();
        anyhow::ensure!(
            self.allow_incomplete,
            "cannot run `{program}`; install it, or skip its measurements with --allow-incomplete"
        );
        note!("warning: cannot run `{program}`, so its measurements are skipped");
        Ok(())
    }

    /// Awaits `scenario` if `part` is selected. Otherwise returns an empty result.
    pub(crate) async fn run<T: Default>(
        &self,
        part: P,
        scenario: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        if self.includes(part) { scenario.await } else { Ok(T::default()) }
    }

    /// Returns `short` with `--short`, and `full` without.
    pub(crate) fn short_or<T>(&self, short: T, full: T) -> T {
        if self.short { short } else { full }
    }

    /// Returns the length of one throughput or latency measurement.
    pub(crate) fn window(&self) -> Duration {
        Duration::from_secs(self.seconds.unwrap_or(self.short_or(1, 3)))
    }

    pub(crate) fn runs(&self) -> RangeInclusive<u8> {
        1..=self.runs.unwrap_or(self.short_or(1, 3))
    }

    /// Prints a progress line.
    pub(crate) fn announce(&self, run: u8, step: &str) {
        note!("run {run} of {}: {step}", self.runs().end());
    }
}
