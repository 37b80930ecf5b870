//! Strong reads: a node whose leadership is confirmed must have every write acknowledged before the
//! read.

use replication::{Head, Ticket};

use crate::cluster::Cluster;
use crate::elections::Isolation;
use crate::node::Node;

/// Number of the newest acknowledged writes that each read checks.
const CHECKED_WRITES: usize = 8;

/// A pending strong read.
pub(crate) struct Reader {
    /// The writes acknowledged before the read started.
    acked: Vec<Head>,
}

impl Cluster {
    /// Starts a strong read on the node that the client believes to be the primary.
    pub(crate) fn start_read(&mut self, node: usize) {
        let node = self.believed_primary(node);
        if self.nodes[node].isolation == Isolation::Paused {
            return;
        }
        let acked = self.acked.iter().rev().take(CHECKED_WRITES).copied().collect();
        let ticket = self.next_ticket();
        let Some(primary) = self.leading(node).filter(|primary| primary.is_open()) else { return };
        primary.confirm_leadership(ticket);
        self.readers.insert(ticket, Reader { acked });
        self.settle(node);
    }

    /// Serves a read on a node whose leadership is confirmed.
    pub(crate) fn read(&mut self, node: usize, ticket: Ticket) {
        let Some(Reader { acked }) = self.readers.remove(&ticket) else { return };
        self.strong_reads += 1;
        let missed = acked.iter().find(|head| !has(&self.nodes[node], head));
        if let Some(missed) = missed {
            let text =
                format!("node {node} confirmed its leadership but lacks {}", missed.position);
            self.stale_read.get_or_insert(text);
        }
    }
}

fn has(node: &Node, head: &Head) -> bool {
    match node.head_at(head.index()) {
        Some(stored) => stored == *head,
        // The entry is compacted, and the engine holds only committed entries.
        None => head.index() <= node.base && head.index() <= node.engine.applied.index(),
    }
}
