//! A node's log reaches as far as its engine. A node whose log ends earlier cannot start as the primary.

use crate::cluster::Cluster;

pub(crate) fn check(cluster: &Cluster) -> Result<(), String> {
    for (node, state) in cluster.nodes.iter().enumerate() {
        let last = state.base.0 + state.log.len() as u64;
        let applied = state.engine.applied.index();
        if last < applied.0 {
            return Err(format!(
                "the log of node {node} ends at {last}, but it has applied {applied}"
            ));
        }
    }
    Ok(())
}
