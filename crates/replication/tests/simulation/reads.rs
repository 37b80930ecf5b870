//! Strong reads: whoever is told that a node leads finds there what was acknowledged before.

use replication::{Head, Ticket};

use crate::cluster::Cluster;
use crate::elections::Trouble;
use crate::node::Node;

/// Acknowledged writes that each read looks for: the newest ones.
const LOOKED_FOR: usize = 8;

/// Somebody who waits to read.
pub(crate) struct Reader {
    /// What had been acknowledged when it asked.
    acked: Vec<Head>,
}

impl Cluster {
    /// Somebody reads at whomever they take for the primary.
    pub(crate) fn ask(&mut self, node: usize) {
        let node = self.believed(node);
        if self.nodes[node].trouble == Trouble::Paused {
            return;
        }
        let acked = self.acked.iter().rev().take(LOOKED_FOR).copied().collect();
        let ticket = self.next_ticket();
        let Some(primary) = self.leading(node).filter(|primary| primary.is_open()) else { return };
        primary.ask(ticket);
        self.readers.insert(ticket, Reader { acked });
        self.settle(node);
    }

    /// This node is said to lead: it answers from what it has by now.
    pub(crate) fn read(&mut self, node: usize, ticket: Ticket) {
        let Some(Reader { acked }) = self.readers.remove(&ticket) else { return };
        self.strong_reads += 1;
        let missed = acked.iter().find(|head| !has(&self.nodes[node], head));
        if let Some(missed) = missed {
            let text = format!("node {node} says that it leads, and lacks {}", missed.position);
            self.stale_read.get_or_insert(text);
        }
    }
}

fn has(node: &Node, head: &Head) -> bool {
    match node.head_at(head.index()) {
        Some(there) => there == *head,
        // Compacted: what the engine has is committed.
        None => head.index() <= node.base && head.index() <= node.engine.applied.index(),
    }
}
