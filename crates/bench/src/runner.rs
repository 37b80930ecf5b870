//! The benchmark runner: sets up a suite, runs it until it finishes or is interrupted, cleans up
//! and prints the report.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use clap::ValueEnum;
use cli::output::{Output, note, say};
use cli::{GlobalArgs, atomic_file};
use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};

use crate::args::CommonArgs;
use crate::host::Machine;
use crate::systems::{Launcher, SystemInfo};
use crate::target::{self, Target};

/// The benchmarks of one service, implemented by that suite's command-line arguments.
pub(crate) trait Suite {
    /// The suite's fields of the JSON report.
    type Results: Serialize;
    /// The scenarios that `--only` selects.
    type Part: ValueEnum + Send + Sync + 'static;

    /// The service's name in the JSON report.
    const SERVICE: &str;

    fn common(&self) -> &CommonArgs<Self::Part>;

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
    service: &'static str,
    machine: Machine,
    systems: Vec<SystemInfo>,
    #[serde(flatten)]
    results: R,
    #[serde(rename = "bars")]
    targets: Vec<Target>,
    /// Measurements of other systems that failed, and are missing from the results.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    failures: Vec<String>,
}

/// Runs a suite and prints its report. Fails on SIGINT or SIGTERM.
pub(crate) async fn run<S: Suite>(suite: S, global: &GlobalArgs) -> anyhow::Result<()> {
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot handle SIGINT")?;
    let mut terminate = signal(SignalKind::terminate()).context("cannot handle SIGTERM")?;
    let CommonArgs { data, save, .. } = suite.common();
    if let Some(file) = save {
        // Fail before the measurements, and keep an earlier report until there is a new one.
        let is_new = !file.exists() && !file.is_symlink();
        let opened = fs::File::options().create(true).append(true).open(file);
        opened.with_context(|| format!("cannot write --save {}", file.display()))?;
        if is_new {
            fs::remove_file(file)?;
        }
    }
    // Absolute, because the servers have their own working directories.
    let directory = std::path::absolute(data)
        .with_context(|| format!("cannot resolve --data {}", data.display()))?;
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
    let failures = launcher.failures.take();
    let systems = launcher.into_measured_systems();
    let report = Report { service: S::SERVICE, machine, systems, results, targets, failures };
    let saved = save.as_deref().map_or(Ok(()), |file| write_json(file, &report));
    print::<S>(&report, global.output)?;
    saved?;
    ensure!(report.failures.is_empty(), "the report is incomplete: {}", report.failures.join("; "));
    Ok(())
}

fn write_json(file: &Path, report: &impl Serialize) -> anyhow::Result<()> {
    let json = serde_json::to_string_pretty(report)? + "\n";
    // A pipe, a device or `/dev/stdout` cannot be replaced.
    if file.starts_with("/dev/fd")
        || file == Path::new("/dev/stdout")
        || file.exists() && !file.is_file()
    {
        return fs::write(file, json).with_context(|| format!("cannot write {}", file.display()));
    }
    atomic_file::write(file, &json, atomic_file::PUBLIC)
}

fn print<S: Suite>(report: &Report<S::Results>, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        return output.json(report);
    }
    report.machine.print();
    for info in &report.systems {
        say!("{} {}: {}", info.system.name(), info.version, info.durability);
    }
    S::print(&report.results);
    target::print(&report.targets);
    Ok(())
}
