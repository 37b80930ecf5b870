//! Reasons why a data directory cannot be used.

use std::io;
use std::path::{Path, PathBuf};

/// A data directory cannot be opened or restored into. Each message includes the remedy.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DataDirError {
    /// A file system operation failed.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// The operation, as a verb.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The manifest is not valid JSON or lacks a field.
    #[error(
        "{} is corrupt; check that `node` and the member list are configured correctly, then move \
         only this file aside and start the node, which writes it again",
        path.display()
    )]
    Corrupt {
        /// The manifest file.
        path: PathBuf,
        /// The cause.
        source: serde_json::Error,
    },
    /// A newer release wrote the manifest.
    #[error("{} has format version {version}; start a newer release of Quartet", path.display())]
    NewerVersion {
        /// The manifest file.
        path: PathBuf,
        /// Its format version.
        version: u32,
    },
    /// The directory belongs to another service.
    #[error(
        "data directory {} belongs to a {recorded}, not to a {configured}; set data_dir to this \
         node's own directory",
        dir.display()
    )]
    OtherService {
        /// The data directory.
        dir: PathBuf,
        /// The service in the manifest.
        recorded: String,
        /// The service that tried to open the directory.
        configured: String,
    },
    /// The directory belongs to another node of the same service.
    #[error(
        "data directory {} belongs to node {recorded}, but this node is named {configured}. If \
         this is {recorded}, start it with its own configuration (--config, or --node {recorded}). \
         Otherwise set data_dir to this node's own directory, or to a new one",
        dir.display()
    )]
    OtherNode {
        /// The data directory.
        dir: PathBuf,
        /// The node in the manifest.
        recorded: String,
        /// The configured node name.
        configured: String,
    },
    /// A file or subdirectory that the node had written is gone.
    #[error(
        "data directory {} is incomplete: `{part}` is missing or empty, so this node could serve \
         outdated data. Put it back or mount its volume. If it is lost, keep this directory and \
         replace the node from a healthy cluster, restore a backup into a new directory, or run \
         this program's `salvage` command",
        dir.display()
    )]
    MissingPart {
        /// The data directory.
        dir: PathBuf,
        /// The missing path, relative to the data directory.
        part: String,
    },
    /// A restore into the directory is running or was interrupted.
    #[error(
        "a restore into {} has not finished; wait for it, or run `restore` again",
        dir.display()
    )]
    UnfinishedRestore {
        /// The data directory.
        dir: PathBuf,
    },
    /// Another process is restoring into the directory.
    #[error("another restore into {} is running", dir.display())]
    RestoreRunning {
        /// The data directory.
        dir: PathBuf,
    },
    /// The target of a restore already contains data.
    #[error(
        "{} is not empty: it contains `{entry}`; pass a new or empty directory as --data-dir",
        dir.display()
    )]
    NotEmpty {
        /// The data directory.
        dir: PathBuf,
        /// One of its entries.
        entry: String,
    },
}

impl DataDirError {
    /// Returns a function for `map_err` that names the failed operation and its path.
    pub(super) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |source| Self::Io { action, path, source }
    }
}
