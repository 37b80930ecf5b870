//! The command line of `quartet bench replica`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, ValueEnum};

use crate::args::{CommonArgs, GeneratorArgs};

/// The scenarios that `--only` selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// Throughput of `eventual` and `strong` reads from one node.
    Reads,
    /// Throughput of `async` writes, `quorum` writes and batches of 100 keys.
    Writes,
    /// Throughput of durable puts on one node, against Redis `SET` on its own protocol.
    OneNode,
    /// Replication lag at 80% of the maximum write rate.
    Lag,
    /// Speed of a full resync of 1 GiB, and its effect on the write rate.
    Copy,
    /// Write pauses and lost writes during switchovers and after the primary is killed.
    Failover,
    /// Rate of random overwrites, memory, disk usage and restart time with 10 million keys.
    Capacity,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("redis_client").multiple(true))]
pub(crate) struct ReplicaArgs {
    #[command(flatten)]
    pub(super) common: CommonArgs<Part>,
    /// Number of connections for reads and writes.
    #[arg(long, default_value = "64", value_name = "N",
          value_parser = clap::value_parser!(u16).range(1..=10_000))]
    pub(crate) connections: u16,
    /// Measure only Quartet, without comparing it with other systems.
    #[arg(long)]
    pub(crate) alone: bool,
    /// Path to redis-server, the baseline for writes. It is measured with `appendfsync always` and
    /// with its defaults. Requires --webdis or --redis-benchmark. Skipped if not given.
    #[arg(long, env = "REDIS_SERVER", requires = "redis_client", value_name = "FILE")]
    pub(crate) redis_server: Option<PathBuf>,
    /// Path to redis-benchmark, which generates the load for Redis in the one-node part.
    #[arg(long, env = "REDIS_BENCHMARK", group = "redis_client", value_name = "FILE")]
    pub(crate) redis_benchmark: Option<PathBuf>,
    /// Path to Webdis, the HTTP front end for Redis in the writes part.
    #[arg(long, env = "WEBDIS", group = "redis_client", value_name = "FILE")]
    pub(crate) webdis: Option<PathBuf>,
    /// Path to nginx, the baseline for reads.
    #[arg(long, env = "NGINX", default_value = "nginx", value_name = "FILE")]
    pub(crate) nginx: PathBuf,
    #[command(flatten)]
    pub(super) generator: GeneratorArgs,
}
