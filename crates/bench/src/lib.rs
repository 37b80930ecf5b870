//! `quartet bench`: how fast is it, at what cost, and against what?
//!
//! Every system gets the same load from the same generator on the same machine and the same disk,
//! one system at a time and in turns, so that what else goes on here hits all alike. What is
//! reported is the median of several runs, with the CPU time of the servers and of the generator.
//!
//! `load` knows no system and `systems` no load; a file per service of Quartet brings the two
//! together and says which figures are wanted.
//!
//! **Invariant:** both sides of a comparison acknowledge a write under the same promise, which
//! stands in the report.
//! **Invariant:** nothing runs on after the end, however that comes about.

mod etcd_api;
mod events;
mod load;

mod cpu;
mod host;
mod load_tool;
mod systems;

mod report;
mod runner;
mod target;

mod broker;
mod coordinator;
mod gateway;
mod replica;

use std::process::ExitCode;

use anyhow::Context;
use clap::{Parser, Subcommand};
use cli::GlobalArgs;
use tokio::signal::unix::{SignalKind, signal};

/// Measure throughput, latency and CPU time, and compare them with other systems.
///
/// Each benchmark starts its own servers, runs one system at a time and reports whether each
/// target was met. The global options --endpoint, --token and --ca-file have no effect here.
#[derive(Debug, Parser)]
#[command(name = "quartet-bench", bin_name = "quartet bench", version, propagate_version = true)]
struct Args {
    #[command(flatten)]
    global: GlobalArgs,
    #[command(subcommand)]
    command: BenchCommand,
}

#[derive(Debug, Subcommand)]
enum BenchCommand {
    /// Compare three coordinators with three etcd servers under the same load.
    Coordinator(coordinator::args::CoordinatorArgs),
    /// Compare the broker with RabbitMQ, NATS JetStream and Redis Streams.
    ///
    /// Each of the other systems is loaded through its usual client, and is skipped unless both
    /// its server and its client are given.
    Broker(broker::args::BrokerArgs),
    /// Compare a primary and two replicas with Redis behind Webdis (writes) and nginx (reads).
    Replica(replica::args::ReplicaArgs),
    /// Compare the gateway with nginx and HAProxy, each pinned to one CPU core.
    Gateway(gateway::args::GatewayArgs),
}

/// Parses the command line and runs the benchmark that it names.
#[must_use]
pub fn run() -> ExitCode {
    cli::block_on(measure(Args::parse()))
}

/// Measures until done, or until Ctrl-C or SIGTERM.
async fn measure(args: Args) -> anyhow::Result<()> {
    let Args { global: GlobalArgs { output, port_offset, .. }, command } = args;
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot handle SIGINT")?;
    let mut terminate = signal(SignalKind::terminate()).context("cannot handle SIGTERM")?;
    let stop = async {
        tokio::select! {
            _ = interrupt.recv() => (),
            _ = terminate.recv() => (),
        }
    };
    match command {
        BenchCommand::Coordinator(args) => coordinator::run(args, port_offset, output, stop).await,
        BenchCommand::Broker(args) => broker::run(args, port_offset, output, stop).await,
        BenchCommand::Replica(args) => replica::run(args, port_offset, output, stop).await,
        BenchCommand::Gateway(args) => gateway::run(args, port_offset, output, stop).await,
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn help_describes_every_command_flag_and_value() {
        let root = Args::command();
        for command in root.get_subcommands().chain([&root]) {
            let name = command.get_name();
            assert!(command.get_about().is_some(), "{name}");
            for flag in command.get_arguments() {
                assert!(flag.get_help().is_some(), "{name} {}", flag.get_id());
                let values = flag.get_possible_values();
                for value in values.iter().filter(|_| flag.get_action().takes_values()) {
                    assert!(value.get_help().is_some(), "{name} {}", value.get_name());
                }
            }
        }
    }
}
