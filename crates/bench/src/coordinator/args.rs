//! The command line of `quartet bench coordinator`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use super::super::runner::Extent;

/// What can be measured alone.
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

/// What Quartet is compared with.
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
    pub(super) extent: Extent<Part>,
    /// Connection counts for puts and linearizable gets (comma-separated).
    #[arg(long, value_delimiter = ',', default_value = "1,64,256", value_name = "N,…")]
    pub(crate) connections: Vec<u16>,
    /// System to compare with.
    #[arg(long, value_enum, default_value = "etcd", value_name = "SYSTEM")]
    pub(crate) against: Against,
    /// Path to the etcd server.
    #[arg(long, env = "ETCD", default_value = "etcd", value_name = "FILE")]
    pub(crate) etcd: PathBuf,
    /// Path to nginx, the baseline for reads from one node. Skipped if it is not installed.
    #[arg(long, env = "NGINX", default_value = "nginx", value_name = "FILE")]
    pub(crate) nginx: PathBuf,
    /// URLs of a running cluster to measure instead of starting one (comma-separated,
    /// http://host:port). Writes keys under `bench/` and `watched/`. Skips the failover and
    /// capacity parts and all comparisons.
    #[arg(long, value_delimiter = ',', value_name = "URL,…")]
    pub(crate) endpoints: Vec<String>,
    /// Number of load generator threads. They share the machine's CPU cores with the servers.
    #[arg(long, default_value = "1", value_name = "N",
          value_parser = clap::value_parser!(u8).range(1..=64))]
    pub(crate) threads: u8,
}

impl CoordinatorArgs {
    /// How often the leader is killed.
    pub(super) fn kills(&self) -> u8 {
        if self.extent.short { 5 } else { 20 }
    }

    /// How many watch.
    pub(super) fn watchers(&self) -> u64 {
        if self.extent.short { 200 } else { 1_000 }
    }

    /// How long there is something to watch.
    pub(super) fn watch_seconds(&self) -> u64 {
        if self.extent.short { 3 } else { 10 }
    }

    /// How many keys memory and disk space are measured with.
    pub(super) fn keys(&self) -> usize {
        if self.extent.short { 50_000 } else { 1_000_000 }
    }
}
