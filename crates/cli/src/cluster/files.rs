//! The paths of one node's files in the directory of a local cluster.

use std::path::{Path, PathBuf};

use rustix::process::Pid;

/// The directories that all nodes share. Every other directory holds the data of one node.
pub(crate) const SHARED_DIRECTORIES: [&str; 3] = ["run", "log", "config"];

/// Identifies a node by its name and the directory of its cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeFiles {
    pub(crate) cluster_dir: PathBuf,
    pub(crate) name: String,
}

impl NodeFiles {
    pub(crate) fn new(cluster_dir: &Path, name: &str) -> Self {
        Self { cluster_dir: cluster_dir.to_path_buf(), name: name.to_owned() }
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.cluster_dir.join(&self.name)
    }

    pub(crate) fn config(&self) -> PathBuf {
        self.file("config", "toml")
    }

    pub(crate) fn log(&self) -> PathBuf {
        self.file("log", "log")
    }

    pub(crate) fn pid(&self) -> PathBuf {
        self.file("run", "pid")
    }

    /// The script that starts the node, which `up` also uses.
    pub(crate) fn script(&self) -> PathBuf {
        self.file("run", "sh")
    }

    /// The node's [`NodeRecord`](super::record::NodeRecord).
    pub(crate) fn record(&self) -> PathBuf {
        self.file("run", "json")
    }

    /// The file in which a monitor stores the exit status of one run of the node.
    pub(crate) fn exit_status(&self, pid: Pid) -> PathBuf {
        self.file("run", &format!("{}.exit", pid.as_raw_nonzero()))
    }

    fn file(&self, directory: &str, extension: &str) -> PathBuf {
        self.cluster_dir.join(directory).join(format!("{}.{extension}", self.name))
    }
}
