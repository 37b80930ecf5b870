//! `quartet bench`: measures the throughput, latency and CPU cost of each service, and compares them
//! with other systems.
//!
//! Every system gets the same load on the same machine and disk. The systems run one at a time and
//! in rotating order, so that background noise affects them equally. The report shows the median of
//! several runs, with the CPU time of the servers and of the load generator.
//!
//! | Module | Contents |
//! | --- | --- |
//! | `broker`, `coordinator`, `gateway`, `replica` | One suite each: arguments, scenarios, targets |
//! | `runner` | Runs a suite, cleans up and prints the report |
//! | `args` | Arguments that all suites share |
//! | `failover` | The kill-the-leader scenario |
//! | `subscribers` | Fan-out to many watchers or SSE readers |
//! | `events` | Low-overhead scanner for event streams |
//! | `load` | The built-in HTTP load generator, independent of any system |
//! | `load_tool` | Third-party load generators |
//! | `payload` | Deterministic values and messages |
//! | `systems` | Launches Quartet and the baseline systems |
//! | `etcd_api` | Setup and status calls in the etcd v3 JSON API |
//! | `report` | Throughput samples, medians and ratios |
//! | `target` | Performance targets and their verdicts |
//! | `table` | Table output |
//! | `cpu` | CPU accounting |
//! | `host` | Process and machine statistics from `/proc` |
//! | `poll` | Polling with a timeout |
//!
//! **Invariant:** both sides of a target acknowledge a write with the same durability. The report
//! states each system's durability, and also shows the systems whose defaults are weaker.
//!
//! **Invariant:** no child process outlives the benchmark, whether it succeeds, fails or is
//! interrupted.

mod args;
mod broker;
mod coordinator;
mod cpu;
mod etcd_api;
mod events;
mod failover;
mod gateway;
mod host;
mod load;
mod load_tool;
mod payload;
mod poll;
mod replica;
mod report;
mod runner;
mod subscribers;
mod systems;
mod table;
mod target;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use cli::GlobalArgs;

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
    /// Compare the broker with Kafka, RabbitMQ, NATS JetStream and Redis Streams.
    ///
    /// Each of the other systems is loaded through its usual client, and is skipped unless both
    /// its server and its client are given. Kafka, NATS and Redis are measured twice: with an fsync
    /// before each acknowledgement, as in Quartet, and with their defaults, which do not sync.
    Broker(broker::args::BrokerArgs),
    /// Compare the replica service with Redis (writes) and nginx (reads).
    Replica(replica::args::ReplicaArgs),
    /// Compare the gateway with nginx and HAProxy, each pinned to one CPU core.
    Gateway(gateway::args::GatewayArgs),
}

/// Parses the command line and runs the benchmark that it names.
pub fn run() -> ExitCode {
    let Args { global, command } =
        Args::try_parse().unwrap_or_else(|error| cli::output::exit_with_usage(&error));
    cli::block_on(async {
        match command {
            BenchCommand::Coordinator(suite) => runner::run(suite, &global).await,
            BenchCommand::Broker(suite) => runner::run(suite, &global).await,
            BenchCommand::Replica(suite) => runner::run(suite, &global).await,
            BenchCommand::Gateway(suite) => runner::run(suite, &global).await,
        }
    })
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
