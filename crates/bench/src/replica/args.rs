//! The command line of `quartet bench replica`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use crate::args::{CommonArgs, GeneratorArgs};

/// The scenarios that `--only` selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// Throughput of `eventual` and `strong` reads from one node.
    Reads,
    /// Throughput of `async` writes, `quorum` writes and batches of 100 keys.
    Writes,
    /// Replication lag at 80% of the maximum write rate.
    Lag,
    /// Speed of a full resync of 1 GiB, and its effect on the write rate.
    Copy,
    /// Write pauses and lost writes during switchovers and after the primary is killed.
    Failover,
    /// Memory, disk usage and restart time with 10 million keys.
    Capacity,
}

#[derive(Debug, Args)]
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
    /// Path to redis-server, the baseline for writes. Requires --webdis. Skipped if not given.
    #[arg(long, env = "REDIS_SERVER", requires = "webdis", value_name = "FILE")]
    pub(crate) redis_server: Option<PathBuf>,
    /// Path to Webdis, the HTTP front end for Redis.
    #[arg(long, env = "WEBDIS", value_name = "FILE")]
    pub(crate) webdis: Option<PathBuf>,
    /// Path to nginx, the baseline for reads. Skipped if it is not installed.
    #[arg(long, env = "NGINX", default_value = "nginx", value_name = "FILE")]
    pub(crate) nginx: PathBuf,
    #[command(flatten)]
    pub(super) generator: GeneratorArgs,
}
