//! The options of `restore` and `migrate` that describe a new cluster with several members.

use std::path::Path;

use super::etcd_values::{self, ValueError};
use crate::backup::restore::InitialCluster;

#[derive(Debug, clap::Args)]
pub(super) struct ClusterOptions {
    /// Name of this member in the new cluster
    #[arg(long, value_name = "NAME", requires = "initial_cluster")]
    name: Option<String>,
    /// Names and peer URLs of all members of the new cluster, such as
    /// n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380. Run the command on each member with the
    /// same data and options, except --name and --data-dir. Default: a single-node cluster
    #[arg(long, value_name = "LIST", requires = "name")]
    initial_cluster: Option<String>,
    /// Token that all members of --initial-cluster must share in order to form the cluster
    #[arg(long, value_name = "TOKEN", default_value = "")]
    initial_cluster_token: String,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ClusterOptionsError {
    #[error("invalid --initial-cluster")]
    Peers(#[from] ValueError),
    #[error("invalid --initial-cluster: {0}")]
    Members(String),
    #[error("--initial-cluster must include this node, {name}")]
    NotListed { name: String },
}

impl ClusterOptions {
    /// Returns `None` for a single node.
    pub(super) fn parse(&self) -> Result<Option<InitialCluster>, ClusterOptionsError> {
        let (Some(name), Some(list)) = (&self.name, &self.initial_cluster) else { return Ok(None) };
        let peers = etcd_values::peers(list)?;
        if !peers.contains_key(name) {
            return Err(ClusterOptionsError::NotListed { name: name.clone() });
        }
        let cluster = raft_node::Cluster { initial_peers: peers, ..Default::default() };
        let invalid = |reason: String| reason.replace("cluster.initial_peers: ", "");
        cluster.validate(name).map_err(invalid).map_err(ClusterOptionsError::Members)?;
        let name = name.clone();
        let token = self.initial_cluster_token.clone();
        Ok(Some(InitialCluster { name, peers: cluster.initial_peers, token }))
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        match &self.initial_cluster {
            Some(list) => etcd_values::unused_peer_urls(list).into_iter().collect(),
            None if self.initial_cluster_token.is_empty() => Vec::new(),
            None => {
                vec!["--initial-cluster-token has no effect without --initial-cluster".to_owned()]
            }
        }
    }

    /// Returns the command that starts this member.
    pub(super) fn start_command(&self, data_dir: &Path) -> String {
        let name = self.name.as_ref().map(|name| format!(" --node {name}")).unwrap_or_default();
        format!("quartet-coordinator{name} --data-dir {}", data_dir.display())
    }
}
