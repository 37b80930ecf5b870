//! Each epoch has at most one primary. Two could both acknowledge writes.

use std::collections::BTreeMap;

use replication::Epoch;

use crate::cluster::Cluster;
use crate::node::Core;

#[derive(Default)]
pub(crate) struct OnePrimary {
    primaries: BTreeMap<Epoch, usize>,
}

impl OnePrimary {
    pub(crate) fn check(&mut self, cluster: &Cluster) -> Result<(), String> {
        for (node, state) in cluster.nodes.iter().enumerate() {
            let Some(Core::Primary(primary)) = &state.core else { continue };
            // An epoch is not exposed before it is open, so a crash may still undo it.
            if !primary.is_open() {
                continue;
            }
            let first = *self.primaries.entry(primary.epoch()).or_insert(node);
            if first != node {
                return Err(format!("nodes {first} and {node} both led epoch {}", primary.epoch()));
            }
        }
        Ok(())
    }
}
