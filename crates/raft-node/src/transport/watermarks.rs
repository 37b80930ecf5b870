//! High-water marks of the peers' write-ahead logs, used to detect a data directory that was
//! replaced by an older copy.
//!
//! Every frame carries the sender's durable log sequence number (LSN), and the receiver remembers
//! the highest one. A process that starts below that mark has lost writes that it may have
//! acknowledged. The receiver rejects its streams until it has [recovered](crate::data_dir), which
//! increments its generation.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwapOption;
use consensus::NodeId;
use mutex::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use storage::DurableLsn;

use super::wire::schema;

/// Maximum number of peers with a watermark. Node IDs are chosen by the sender.
const PEERS_MAX: usize = 256;
/// Maximum number of conflicts that wait to be examined.
const CONFLICTS_MAX: usize = 16;

/// The durable position of a node's write-ahead log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Watermark {
    /// Random ID of the process that reported it.
    pub(crate) epoch: u64,
    /// Incremented by each recovery from a rollback.
    pub(crate) generation: u64,
    pub(crate) lsn: u64,
    /// The node was the only voter of some group, so no peer can repair that group.
    pub(crate) is_sole_voter: bool,
}

impl Watermark {
    /// True if an earlier process had advanced further than the one that started at `start`.
    pub(crate) fn is_ahead_of(&self, start: &Self) -> bool {
        self.epoch != start.epoch && (self.generation, self.lsn) > (start.generation, start.lsn)
    }
}

/// A peer's 409 response to this node, or this node's to a peer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Conflict {
    /// Peer URL of the other node.
    pub(crate) url: String,
    /// The node that the peer expected at this node's address, if it was another one.
    pub(crate) expected: Option<NodeId>,
}

struct Local {
    start: Watermark,
    lsn: DurableLsn,
}

/// This node's watermark and those of its peers.
#[derive(Default)]
pub(crate) struct Watermarks {
    /// `None` in a host that does not check its data directory: it announces no watermark.
    local: ArcSwapOption<Local>,
    cluster_id: ArcSwapOption<String>,
    is_sole_voter: AtomicBool,
    peers: Mutex<BTreeMap<NodeId, Watermark>>,
    conflicts: Mutex<Vec<Conflict>>,
}

impl Watermarks {
    /// Announces `start` on new streams, and `lsn` in their frames.
    pub(crate) fn announce(&self, start: Watermark, lsn: DurableLsn) {
        self.local.store(Some(Arc::new(Local { start, lsn })));
    }

    pub(crate) fn set_cluster_id(&self, id: &str) {
        self.cluster_id.store(Some(Arc::new(id.to_owned())));
    }

    pub(crate) fn set_sole_voter(&self, is_sole_voter: bool) {
        self.is_sole_voter.store(is_sole_voter, Ordering::Relaxed);
    }

    /// The watermarks of all peers. The guard must not be held across an `await`.
    pub(crate) fn peers(&self) -> MutexGuard<'_, BTreeMap<NodeId, Watermark>> {
        self.peers.lock()
    }

    /// Returns the conflicts since the last call.
    pub(crate) fn take_conflicts(&self) -> Vec<Conflict> {
        std::mem::take(&mut self.conflicts.lock())
    }

    pub(super) fn note_conflict(&self, conflict: Conflict) {
        let mut conflicts = self.conflicts.lock();
        if conflicts.len() < CONFLICTS_MAX && !conflicts.contains(&conflict) {
            conflicts.push(conflict);
        }
    }

    /// The description of this node's data directory for a hello frame.
    pub(super) fn origin(&self) -> Option<schema::Origin> {
        let start = self.local.load().as_ref()?.start;
        let cluster_id = self.cluster_id.load().as_deref().cloned().unwrap_or_default();
        Some(schema::Origin { generation: start.generation, start_lsn: start.lsn, cluster_id })
    }

    /// This node's current watermark for a frame.
    pub(super) fn progress(&self) -> Option<schema::Progress> {
        let lsn = self.local.load().as_ref()?.lsn.get();
        Some(schema::Progress { lsn, is_sole_voter: self.is_sole_voter.load(Ordering::Relaxed) })
    }

    /// Explains the mismatch if both nodes know their cluster IDs and these differ.
    pub(super) fn other_cluster(&self, origin: &schema::Origin) -> Option<String> {
        let own = self.cluster_id.load_full()?;
        let other = &origin.cluster_id;
        (!other.is_empty() && *own != *other).then(|| {
            format!(
                "the nodes belong to different clusters: the receiver to {own}, the sender to \
                 {other}; check the peer URLs and data_dir of both nodes"
            )
        })
    }

    /// Accepts a stream from a process that started at `start`. False if it was rolled back.
    pub(super) fn admit(&self, node: NodeId, start: Watermark) -> bool {
        let mut peers = self.peers();
        let has_capacity = peers.len() < PEERS_MAX;
        match peers.get_mut(&node) {
            Some(stored) if stored.is_ahead_of(&start) => return false,
            Some(stored) if stored.epoch == start.epoch => {}
            Some(stored) => *stored = Watermark { is_sole_voter: stored.is_sole_voter, ..start },
            None if has_capacity => drop(peers.insert(node, start)),
            None => {}
        }
        true
    }

    /// Records the watermark of a frame from the process `epoch` of `node`.
    pub(super) fn advance(&self, node: NodeId, epoch: u64, progress: schema::Progress) {
        if let Some(stored) = self.peers().get_mut(&node).filter(|stored| stored.epoch == epoch) {
            stored.lsn = stored.lsn.max(progress.lsn);
            stored.is_sole_voter = progress.is_sole_voter;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_starting_below_watermark_is_rejected_until_next_generation() {
        let marks = Watermarks::default();
        let node = NodeId(1);
        let start =
            |epoch, generation, lsn| Watermark { epoch, generation, lsn, is_sole_voter: false };
        assert!(marks.admit(node, start(1, 0, 10)));
        marks.advance(node, 1, schema::Progress { lsn: 30, is_sole_voter: false });
        assert!(marks.admit(node, start(1, 0, 10)), "the same process reconnects");
        assert!(!marks.admit(node, start(2, 0, 29)));
        assert!(marks.admit(node, start(3, 0, 30)), "a restart loses nothing");
        assert!(marks.admit(node, start(4, 1, 12)), "the older copy has recovered");
        assert!(!marks.admit(node, start(5, 0, 99)), "the replaced directory is outdated now");
    }
}
