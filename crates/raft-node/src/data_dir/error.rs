//! Reasons why a node must not run on its data directory.

use std::io;
use std::path::PathBuf;

use storage::data_dir::DataDirError;

use super::damage::ACCEPT_DATA_LOSS;
use crate::error::StartError;

/// A data directory contradicts the configuration or the cluster. Each message includes the remedy.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DirectoryError {
    /// The directory has another owner or is incomplete.
    #[error(transparent)]
    Manifest(#[from] DataDirError),
    /// The log cannot be read or written.
    #[error(transparent)]
    Log(#[from] StartError),
    /// A record of the directory cannot be read or written.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// The operation, as a verb.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// `membership.json` is corrupt or too new.
    #[error(
        "{} is corrupt or was written by a newer release; move only this file aside and start the \
         node, which writes it again from its log",
        path.display()
    )]
    UnreadableRecord {
        /// The file.
        path: PathBuf,
    },
    /// A directory without a manifest has another service's log.
    #[error(
        "data directory {} was written by another service, not by a {service}; set data_dir to \
         this node's own directory",
        dir.display()
    )]
    OtherService {
        /// The data directory.
        dir: PathBuf,
        /// The service that tried to open it.
        service: &'static str,
    },
    /// `cluster.token` has changed.
    #[error(
        "data directory {} belongs to a cluster with a different cluster.token; start the node \
         with the configuration of its cluster, or set data_dir to this node's own directory",
        dir.display()
    )]
    OtherToken {
        /// The data directory.
        dir: PathBuf,
    },
    /// `cluster.initial_peers` names nodes that were never members.
    #[error(
        "data directory {} belongs to a cluster whose members are [{members}], but \
         cluster.initial_peers also lists [{unknown}]. That setting cannot change an existing \
         cluster. To keep this data, remove those names from it and add members with POST \
         /v1/cluster/members. To make this node a member of the configured cluster instead, move \
         the directory aside and start with a new one",
        dir.display()
    )]
    OtherMembers {
        /// The data directory.
        dir: PathBuf,
        /// The recorded member names.
        members: String,
        /// The configured names that the directory does not know.
        unknown: String,
    },
    /// A running cluster expects another directory at this node's name and address.
    #[error(
        "data directory {} does not belong to the running cluster at {url}, which has a member \
         {name} at this node's address: the directory is new, restored, or from another cluster. \
         Set data_dir to that member's own directory. If it is lost, move this directory aside, \
         remove the member from the cluster and add it again",
        dir.display()
    )]
    OtherCluster {
        /// The data directory.
        dir: PathBuf,
        /// Peer URL of a member of that cluster.
        url: String,
        /// This node's name.
        name: String,
    },
    /// Another process runs with the same node ID.
    #[error(
        "data directory {} is a copy of the directory of member {name}, which is running at \
         {url}; to add a node, register it with POST /v1/cluster/members and start it with its \
         own name and a new data_dir",
        dir.display()
    )]
    Duplicate {
        /// The data directory.
        dir: PathBuf,
        /// Peer URL of the other process.
        url: String,
        /// This node's name.
        name: String,
    },
    /// A peer that was unreachable at startup has reported a rollback.
    #[error(
        "data directory {} is an older copy: the member at {url} has seen later writes of this \
         node. Start the node with its current directory. If that is lost, restart the node, \
         which then catches up from the other members",
        dir.display()
    )]
    RolledBack {
        /// The data directory.
        dir: PathBuf,
        /// Peer URL of the member that detected it.
        url: String,
    },
    /// The directory was rolled back, and no peer has a replica of some of its groups.
    #[error(
        "data directory {path} is an older copy, and this node held the only replica of some data, \
         which no other member can supply. Start the node with its current directory. If that is \
         lost, create the file {path}/{ACCEPT_DATA_LOSS} and restart the node to continue with the \
         older data",
        path = dir.display()
    )]
    OnlyReplicaRolledBack {
        /// The data directory.
        dir: PathBuf,
    },
    /// The directory was rolled back, and only learners have the lost entries.
    #[error(
        "data directory {} is an older copy, and this node is the only voter, so it cannot catch \
         up. Start the node with its current directory. If that is lost, keep this node stopped \
         and restart the member at {url}, which has newer data, with --force-new-cluster",
        dir.display()
    )]
    OnlyVoterRolledBack {
        /// The data directory.
        dir: PathBuf,
        /// Peer URL of the learner.
        url: String,
    },
    /// The log has lost writes, and no peer has a replica of some of its groups.
    #[error(
        "data directory {path} has lost acknowledged writes: {cause}. This node held the only \
         replica of some data, which no other member can supply. To continue with what is left, \
         copy the directory, create the file {path}/{ACCEPT_DATA_LOSS} and restart the node",
        path = dir.display()
    )]
    #[non_exhaustive]
    OnlyReplicaLostWrites {
        /// The data directory.
        dir: PathBuf,
        /// The file and offset.
        cause: String,
    },
}
