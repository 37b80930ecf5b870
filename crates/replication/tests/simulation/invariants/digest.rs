//! Nodes at the same applied index have the same digest, and it matches their records.

use std::collections::BTreeMap;

use replication::Index;
use replication::digest::Sum;

use crate::cluster::Cluster;

#[derive(Default)]
pub(crate) struct EqualDigests {
    roots: BTreeMap<Index, Sum>,
}

impl EqualDigests {
    pub(crate) fn check(&mut self, cluster: &Cluster) -> Result<(), String> {
        for (node, state) in cluster.nodes.iter().enumerate() {
            let at = state.engine.applied.index();
            let root = state.engine.root();
            let first = *self.roots.entry(at).or_insert(root);
            if first != root {
                return Err(format!("node {node} has another state at index {at}"));
            }
        }
        Ok(())
    }
}

/// The incremental digest equals the one recomputed from all records.
pub(crate) fn check_records(cluster: &Cluster) -> Result<(), String> {
    match cluster.nodes.iter().position(|node| !node.engine.digest_matches_records()) {
        Some(node) => Err(format!("the digest of node {node} is not that of its records")),
        None => Ok(()),
    }
}
