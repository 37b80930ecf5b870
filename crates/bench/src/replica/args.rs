//! The command line of `quartet bench replica`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use super::super::frame::Extent;

/// What can be measured alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// Eventual and strong reads from one node.
    Reads,
    /// Writes that only the primary has to have, and such that a quorum has to have; and batches.
    Writes,
    /// How long a replica lacks what the primary has acknowledged.
    Lag,
    /// A replica without data gets everything.
    Copy,
    /// Another node becomes the primary while many write: asked to, and after a SIGKILL.
    Failover,
    /// Memory, disk space and restart with very many keys.
    Capacity,
}

#[derive(Debug, Args)]
pub(crate) struct ReplicaArgs {
    #[command(flatten)]
    pub(super) extent: Extent<Part>,
    /// Connections that read and write.
    #[arg(long, default_value = "64", value_name = "N",
          value_parser = clap::value_parser!(u16).range(1..=10_000))]
    pub(crate) connections: u16,
    /// Measure Quartet alone.
    #[arg(long)]
    pub(crate) alone: bool,
    /// The Redis server; without it nothing is compared with it.
    #[arg(long, env = "REDIS_SERVER", requires = "webdis", value_name = "FILE")]
    pub(crate) redis_server: Option<PathBuf>,
    /// What speaks HTTP for Redis.
    #[arg(long, env = "WEBDIS", value_name = "FILE")]
    pub(crate) webdis: Option<PathBuf>,
    /// The nginx to start, as a yardstick for reads; none if it is not there.
    #[arg(long, env = "NGINX", default_value = "nginx", value_name = "FILE")]
    pub(crate) nginx: PathBuf,
    /// Threads of the generator, which shares the machine with the servers.
    #[arg(long, default_value = "1", value_name = "N",
          value_parser = clap::value_parser!(u8).range(1..=64))]
    pub(crate) threads: u8,
}

impl ReplicaArgs {
    /// How long lag is looked at.
    pub(super) fn lag_window(&self) -> Duration {
        Duration::from_secs(if self.extent.short { 3 } else { 10 })
    }

    /// What a new replica gets.
    pub(super) fn copy_mib(&self) -> usize {
        if self.extent.short { 128 } else { 1024 }
    }

    /// How often the primary is killed, and how often it is asked to hand over.
    pub(super) fn changes(&self) -> u8 {
        if self.extent.short { 3 } else { 20 }
    }

    /// How long very many keys are written again.
    pub(super) fn overwrite_time(&self) -> Duration {
        Duration::from_secs(if self.extent.short { 5 } else { 90 })
    }

    /// How many keys memory, disk space and restart are measured with.
    pub(super) fn keys(&self) -> usize {
        if self.extent.short { 500_000 } else { 10_000_000 }
    }
}
