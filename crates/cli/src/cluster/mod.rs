//! The local cluster: child processes on this machine, their ports and their files.
//!
//! The flags of `quartet up` select standard nodes, whose ports and paths are derived from their
//! [`Node`], the data directory and the port offset. With `--file`, a description names the nodes
//! instead (`described`). Either way, each node gets a configuration file, a start script and a
//! record, and all other commands work from those files.
//!
//! **Invariant:** a process is identified only through `DIR/run/<name>.pid`, and the PID is trusted
//! only while its command line names this cluster's configuration file or start script.

pub(crate) mod banner;
pub(crate) mod cleanup;
pub mod config;
pub(crate) mod control;
pub(crate) mod described;
pub(crate) mod down;
pub(crate) mod files;
pub(crate) mod holder;
pub(crate) mod listeners;
pub(crate) mod monitor;
pub(crate) mod plan;
pub mod ports;
pub(crate) mod process;
pub(crate) mod ready;
pub(crate) mod record;
pub(crate) mod status;
pub mod up;

use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::{Deserialize, Serialize};

use self::files::{NodeFiles, SHARED_DIRECTORIES};
use crate::program;

#[derive(Debug, clap::Args)]
pub(crate) struct DataDir {
    /// Directory for the cluster's data, logs, configuration and PID files.
    #[arg(long, default_value = "data", value_name = "DIR")]
    pub(crate) data: PathBuf,
}

/// The four services, in the order in which they are started.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum, Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum Service {
    Coordinator,
    Broker,
    Replica,
    Gateway,
}

impl Service {
    pub(crate) const ALL: [Self; 4] =
        [Self::Coordinator, Self::Broker, Self::Replica, Self::Gateway];

    /// Groups of services that start concurrently. The coordinator is first because the others
    /// register with it, and the gateway is last because it discovers them there.
    const STARTUP_WAVES: [&[Self]; 3] =
        [&[Self::Coordinator], &[Self::Broker, Self::Replica], &[Self::Gateway]];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Coordinator => "coordinator",
            Self::Broker => "broker",
            Self::Replica => "replica",
            Self::Gateway => "gateway",
        }
    }

    /// The file name of the service's executable.
    pub(crate) fn program(self) -> String {
        format!("quartet-{}", self.name())
    }

    /// Returns the client port of each node. The peer port is the next higher one.
    pub(crate) const fn ports(self) -> [u16; Node::MAX_PER_SERVICE as usize] {
        match self {
            Self::Coordinator => [2379, 22379, 32379],
            Self::Broker => [7070, 17070, 27070],
            Self::Replica => [6300, 16300, 26300],
            Self::Gateway => [8080, 18080, 28080],
        }
    }
}

/// One process of the cluster. The nodes of a service are numbered from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Node {
    pub service: Service,
    pub number: u16,
}

impl Node {
    /// The number of nodes per service that have default ports.
    pub(crate) const MAX_PER_SERVICE: u16 = 3;

    pub fn name(self) -> String {
        format!("{}-{}", self.service.name(), self.number)
    }

    /// Returns every node that a cluster can have, in startup order.
    pub fn all() -> impl Iterator<Item = Self> {
        Service::ALL.into_iter().flat_map(|service| {
            (1..=Self::MAX_PER_SERVICE).map(move |number| Self { service, number })
        })
    }
}

/// The directories and ports of a local cluster.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// Absolute path of the data directory.
    pub data: PathBuf,
    /// Added to every port, so that several clusters fit on one machine.
    pub(crate) port_offset: u16,
    /// The directory that is searched for the services before `PATH`.
    pub(crate) binaries: PathBuf,
}

impl Cluster {
    /// The largest offset with which every port stays below 65536.
    pub(crate) const MAX_PORT_OFFSET: u16 = 33_000;

    pub fn new(data: &Path, port_offset: u16) -> anyhow::Result<Self> {
        let data = std::path::absolute(data)
            .with_context(|| format!("cannot resolve the path {}", data.display()))?;
        Ok(Self { data, port_offset, binaries: program::own_directory()? })
    }

    pub fn port(&self, node: Node) -> u16 {
        node.service.ports()[usize::from(node.number) - 1] + self.port_offset
    }

    pub fn peer_port(&self, node: Node) -> u16 {
        self.port(node) + 1
    }

    pub fn url(&self, node: Node) -> String {
        format!("http://127.0.0.1:{}", self.port(node))
    }

    /// The service's executable. If it is not installed, the returned path does not exist.
    pub fn binary(&self, service: Service) -> PathBuf {
        let name = service.program();
        program::find(&self.binaries, &name).unwrap_or_else(|| self.binaries.join(name))
    }

    /// Like [`Self::binary`], but fails if the service is not installed.
    pub(crate) fn installed(&self, service: Service) -> anyhow::Result<PathBuf> {
        let binary = self.binary(service);
        anyhow::ensure!(
            binary.exists(),
            "cannot find quartet-{} in {} or on PATH; install it, or run `cargo build --bins` in \
             the Quartet sources",
            service.name(),
            self.binaries.display()
        );
        Ok(binary)
    }

    pub fn config_file(&self, node: Node) -> PathBuf {
        self.files(node).config()
    }

    pub fn log_file(&self, node: Node) -> PathBuf {
        self.files(node).log()
    }

    pub fn data_dir(&self, node: Node) -> PathBuf {
        self.files(node).data_dir()
    }

    pub(crate) fn files(&self, node: Node) -> NodeFiles {
        NodeFiles::new(&self.data, &node.name())
    }

    fn create_directories(&self) -> anyhow::Result<()> {
        for name in SHARED_DIRECTORIES {
            let directory = self.data.join(name);
            std::fs::create_dir_all(&directory)
                .with_context(|| format!("cannot create {}", directory.display()))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_ports_match_documentation() {
        let cluster = Cluster::new(Path::new("data"), 0).unwrap();
        let port = |service, number| cluster.port(Node { service, number });
        assert_eq!(port(Service::Coordinator, 2), 22379);
        assert_eq!(port(Service::Broker, 3), 27070);
        assert_eq!(port(Service::Replica, 2), 16300);
        assert_eq!(port(Service::Gateway, 1), 8080);
    }

    #[test]
    fn largest_offset_keeps_every_port_in_range() {
        let cluster = Cluster::new(Path::new("data"), Cluster::MAX_PORT_OFFSET).unwrap();
        assert!(Node::all().all(|node| cluster.peer_port(node) > Cluster::MAX_PORT_OFFSET));
    }
}
