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

mod events;
mod load;
mod v3;

mod client;
mod cpu;
mod host;
mod systems;

mod bar;
mod frame;
mod report;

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
    /// Three coordinators against three etcd servers, with the same load.
    Coordinator(coordinator::args::CoordinatorArgs),
    /// Brokers against RabbitMQ, NATS JetStream and Redis Streams, each through its usual client.
    Broker(broker::args::BrokerArgs),
    /// Three replicas against Redis behind an HTTP server, and against nginx.
    Replica(replica::args::ReplicaArgs),
    /// The gateway against nginx and HAProxy, each alone on one core.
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
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot watch for Ctrl-C")?;
    let mut terminate = signal(SignalKind::terminate()).context("cannot watch for SIGTERM")?;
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
