//! The command line of `quartet bench coordinator`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use crate::args::{CommonArgs, GeneratorArgs};

/// The scenarios that `--only` selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Part {
    /// Throughput and latency of linearizable puts.
    Puts,
    /// Throughput and latency of linearizable and serializable gets.
    Gets,
    /// Outage, lost writes and stale reads when the leader is killed under load.
    Failover,
    /// Event latency with 1,000 watchers of one prefix, at 1,000 puts per second.
    Watchers,
    /// Memory and disk usage with 1 million keys.
    Capacity,
}

/// The baseline system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Against {
    /// Compare with three etcd servers.
    Etcd,
    /// Measure only Quartet, without comparing it with other systems.
    None,
}

#[derive(Debug, Args)]
pub(crate) struct CoordinatorArgs {
    #[command(flatten)]
    pub(super) common: CommonArgs<Part>,
    /// Connection counts for puts and linearizable gets (comma-separated).
    #[arg(long, value_delimiter = ',', default_value = "1,64,256", value_name = "N,…")]
    pub(crate) connections: Vec<u16>,
    /// System to compare with.
    #[arg(long, value_enum, default_value = "etcd", value_name = "SYSTEM")]
    pub(crate) against: Against,
    /// Measure only Quartet, like `--against none`.
    #[arg(long, conflicts_with = "against")]
    pub(crate) alone: bool,
    /// Path to the etcd server.
    #[arg(long, env = "ETCD", default_value = "etcd", value_name = "FILE")]
    pub(crate) etcd: PathBuf,
    /// Path to nginx, the baseline for reads from one node.
    #[arg(long, env = "NGINX", default_value = "nginx", value_name = "FILE")]
    pub(crate) nginx: PathBuf,
    /// URLs of a running cluster to measure instead of starting one (comma-separated,
    /// http://host:port). Writes keys under `bench/` and `watched/`. Skips the failover and
    /// capacity parts and all comparisons.
    #[arg(long, value_delimiter = ',', value_name = "URL,…")]
    pub(crate) endpoints: Vec<String>,
    #[command(flatten)]
    pub(super) generator: GeneratorArgs,
}
