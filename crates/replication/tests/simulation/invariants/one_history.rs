//! An epoch and an index identify one entry, across all logs and for all time.

use std::collections::BTreeMap;

use replication::{Hash, Position};

use crate::cluster::Cluster;
use crate::node::Core;

#[derive(Default)]
pub(crate) struct OneHistory {
    /// Covers the whole run, because conflicting entries need not exist at the same time.
    hashes: BTreeMap<Position, Hash>,
}

impl OneHistory {
    pub(crate) fn check(&mut self, cluster: &Cluster) -> Result<(), String> {
        for (node, state) in cluster.nodes.iter().enumerate() {
            // An epoch is not exposed before it is open, so a crash may still undo it.
            if matches!(&state.core, Some(Core::Primary(primary)) if !primary.is_open()) {
                continue;
            }
            // New entries are at the end of the log.
            for entry in state.log.iter().rev().take(16) {
                let first = *self.hashes.entry(entry.position).or_insert(entry.hash);
                if first != entry.hash {
                    return Err(format!("node {node} has another entry {}", entry.position));
                }
            }
        }
        Ok(())
    }
}
