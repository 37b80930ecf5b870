//! The benchmark runner: sets up a suite, runs it until it finishes or is interrupted, cleans up
//! and prints the report.

use std::path::Path;

use anyhow::Context;
use cli::GlobalArgs;
use cli::output::{Output, note, say};
use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};

use crate::host::Machine;
use crate::systems::{Launcher, SystemInfo};
use crate::target::{self, Target};

/// The benchmarks of one service, implemented by that suite's command-line arguments.
pub(crate) trait Suite {
    /// The suite's fields of the JSON report.
    type Results: Serialize;

    fn data_dir(&self) -> &Path;

    /// Checks the machine and the ports, and configures the systems to compare with.
    fn prepare(&self, launcher: &mut Launcher, machine: &Machine) -> anyhow::Result<()>;

    /// Runs the selected scenarios.
    async fn measure(&self, launcher: &Launcher) -> anyhow::Result<Self::Results>;

    /// Evaluates the targets of the scenarios that ran.
    fn targets(results: &Self::Results) -> Vec<Target>;

    /// Prints one table per scenario that ran.
    fn print(results: &Self::Results);
}

/// The document that `--output json` prints.
#[derive(Serialize)]
struct Report<R> {
    machine: Machine,
    systems: Vec<SystemInfo>,
    #[serde(flatten)]
    results: R,
    #[serde(rename = "bars")]
    targets: Vec<Target>,
}

/// Runs a suite and prints its report. Fails on SIGINT or SIGTERM.
pub(crate) async fn run<S: Suite>(suite: S, global: &GlobalArgs) -> anyhow::Result<()> {
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot handle SIGINT")?;
    let mut terminate = signal(SignalKind::terminate()).context("cannot handle SIGTERM")?;
    // Absolute, because the servers have their own working directories.
    let directory = std::path::absolute(suite.data_dir())
        .with_context(|| format!("cannot resolve --data {}", suite.data_dir().display()))?;
    let machine = Machine::inspect(&directory);
    let mut launcher = Launcher::new(directory, global.port_offset);
    suite.prepare(&mut launcher, &machine)?;

    // On a signal, dropping the future kills the servers and the load tools.
    let outcome = tokio::select! {
        outcome = Box::pin(suite.measure(&launcher)) => Some(outcome),
        _ = interrupt.recv() => None,
        _ = terminate.recv() => None,
    };
    if launcher.external_urls.is_empty() {
        match outcome {
            Some(Err(_)) => note!("logs and data are kept in {}", launcher.directory.display()),
            _ => launcher.clean_up().await?,
        }
    }
    let results = outcome.context("interrupted")??;
    let targets = S::targets(&results);
    let systems = launcher.into_measured_systems();
    if global.output == Output::Json {
        return global.output.json(&Report { machine, systems, results, targets });
    }
    machine.print();
    for info in &systems {
        say!("{} {}: {}", info.system.name(), info.version, info.durability);
    }
    S::print(&results);
    target::print(&targets);
    Ok(())
}
