//! The command line of `quartet bench coordinator`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use super::super::frame::Extent;

/// What can be measured alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Part {
    /// Linearizable puts.
    Puts,
    /// Linearizable gets, and serializable ones.
    Gets,
    /// The leader is killed while somebody writes.
    Failover,
    /// Many watchers of one prefix that changes often.
    Watchers,
    /// Memory and disk space of many keys.
    Capacity,
}

/// What Quartet is compared with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Against {
    Etcd,
    /// Measure Quartet alone.
    None,
}

#[derive(Debug, Args)]
pub(crate) struct CoordinatorArgs {
    #[command(flatten)]
    pub(super) extent: Extent<Part>,
    /// Numbers of connections for puts and linearizable gets.
    #[arg(long, value_delimiter = ',', default_value = "1,64,256", value_name = "N,…")]
    pub(crate) connections: Vec<u16>,
    /// What to compare with.
    #[arg(long, value_enum, default_value = "etcd", value_name = "SYSTEM")]
    pub(crate) against: Against,
    /// The etcd server to start.
    #[arg(long, env = "ETCD", default_value = "etcd", value_name = "FILE")]
    pub(crate) etcd: PathBuf,
    /// The nginx to start, as a yardstick for reads from one node; none if it is not there.
    #[arg(long, env = "NGINX", default_value = "nginx", value_name = "FILE")]
    pub(crate) nginx: PathBuf,
    /// Measure a cluster that runs already, by its nodes' URLs. It gets keys below `bench/`.
    #[arg(long, value_delimiter = ',', value_name = "URL,…")]
    pub(crate) endpoints: Vec<String>,
    /// Threads of the generator, which shares the machine with the servers.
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
