//! Read-your-writes: a session token is satisfied only if its write is present, and lost only if it
//! is absent.

use replication::Position;
use replication::consistency::{Session, session};

use crate::cluster::Cluster;

pub(crate) fn check(cluster: &Cluster) -> Result<(), String> {
    for (node, state) in cluster.nodes.iter().enumerate() {
        let Some(visible) = state.durable() else { continue };
        let epochs = state.recovered().epochs;
        let commit = state.commit().unwrap_or_default();
        let epoch = epochs.at(visible).unwrap_or_default();
        let visible = Position { epoch, index: visible };
        for head in cluster.weakly_acked.iter().chain(&cluster.acked).rev().take(8) {
            // A compacted entry can no longer be compared.
            if head.index() <= state.base {
                continue;
            }
            let is_present = state.head_at(head.index()) == Some(*head);
            let result = session(&epochs, visible, commit, head.position);
            if result == Session::Satisfied && !is_present {
                return Err(format!(
                    "node {node} wrongly reports token {} as satisfied",
                    head.position
                ));
            }
            if result == Session::Lost && is_present {
                return Err(format!("node {node} wrongly reports token {} as lost", head.position));
            }
        }
    }
    Ok(())
}
