//! Flow control across groups: the bytes of entries that the link to each peer accepts now.
//!
//! Each group has its own window, but all groups share the link. Entries that exceed its budget stay in
//! the log, where they need no memory, cannot be dropped, and delay no vote or acknowledgement.
//!
//! **Invariant:** waiting groups take turns in FIFO order, and a turn admits an entry of any size.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::ids::{GroupId, NodeId};

/// An append may have this size as long as any budget is left.
const MIN_APPEND_BYTES: usize = 32 << 10;

/// The budgets of all peers. A peer without one is unlimited.
#[derive(Clone, Debug, Default)]
pub(crate) struct SendBudgets {
    peers: BTreeMap<NodeId, PeerBudget>,
}

#[derive(Clone, Debug, Default)]
struct PeerBudget {
    bytes: usize,
    /// The bytes that groups are reading from disk for this peer.
    reserved: BTreeMap<GroupId, usize>,
    queue: VecDeque<GroupId>,
    /// The groups in `queue`.
    waiting: BTreeSet<GroupId>,
    /// The group that has just left `queue`.
    turn: Option<GroupId>,
}

impl PeerBudget {
    fn available(&self) -> usize {
        self.bytes.saturating_sub(self.reserved.values().sum())
    }
}

impl SendBudgets {
    pub(crate) fn set(&mut self, node: NodeId, bytes: usize) {
        self.peers.entry(node).or_default().bytes = bytes;
    }

    pub(crate) fn remove(&mut self, node: NodeId) {
        self.peers.remove(&node);
    }

    pub(crate) fn has_waiting(&self) -> bool {
        self.peers.values().any(|peer| !peer.queue.is_empty())
    }

    /// Ends the current turn, and returns the next group that may send.
    pub(crate) fn next_turn(&mut self) -> Option<GroupId> {
        for peer in self.peers.values_mut() {
            peer.turn = None;
        }
        let mut peers = self.peers.values_mut();
        let peer = peers.find(|peer| !peer.queue.is_empty() && peer.available() > 0)?;
        let group = peer.queue.pop_front()?;
        peer.waiting.remove(&group);
        peer.turn = Some(group);
        Some(group)
    }

    /// Releases the reservation of a group whose read has ended.
    pub(crate) fn release(&mut self, group: GroupId) {
        for peer in self.peers.values_mut() {
            peer.reserved.remove(&group);
        }
    }

    pub(crate) fn of(&mut self, group: GroupId) -> GroupBudget<'_> {
        GroupBudget { budgets: self, group }
    }
}

/// One group's access to the budgets during its flush.
pub(crate) struct GroupBudget<'a> {
    budgets: &'a mut SendBudgets,
    group: GroupId,
}

impl GroupBudget<'_> {
    /// Returns the size limit of the next append to `node`, or queues the group for a turn.
    pub(crate) fn request(&mut self, node: NodeId) -> Option<usize> {
        let Some(peer) = self.budgets.peers.get_mut(&node) else { return Some(usize::MAX) };
        let is_first = peer.queue.is_empty() || peer.turn == Some(self.group);
        let available = peer.available();
        if is_first && available > 0 {
            // A read from disk must not reserve the whole budget.
            return Some(MIN_APPEND_BYTES.max(available / 2));
        }
        if peer.waiting.insert(self.group) {
            peer.queue.push_back(self.group);
        }
        None
    }

    pub(crate) fn spend(&mut self, node: NodeId, bytes: usize) {
        if let Some(peer) = self.budgets.peers.get_mut(&node) {
            peer.bytes = peer.bytes.saturating_sub(bytes);
        }
    }

    /// Reserves budget for a read from disk, whose result is then sent without another request.
    pub(crate) fn reserve(&mut self, node: NodeId, bytes: usize) {
        if let Some(peer) = self.budgets.peers.get_mut(&node) {
            peer.reserved.insert(self.group, bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(2);

    #[test]
    fn busy_groups_take_turns() {
        let mut budgets = SendBudgets::default();
        budgets.set(PEER, 0);
        let mut served = Vec::new();
        for _ in 0..6 {
            for group in [1, 2, 3] {
                assert_eq!(budgets.of(GroupId(group)).request(PEER), None);
            }
            while let Some(group) = budgets.next_turn() {
                let bytes = budgets.of(group).request(PEER).unwrap();
                budgets.of(group).spend(PEER, bytes);
                served.push(group.0);
            }
            budgets.set(PEER, 1);
        }
        assert_eq!(served, [1, 2, 3, 1, 2]);
    }

    #[test]
    fn reservation_outlasts_new_budget_until_released() {
        let mut budgets = SendBudgets::default();
        budgets.set(PEER, 100);
        budgets.of(GroupId(1)).reserve(PEER, 100);
        budgets.set(PEER, 100);
        assert_eq!(budgets.of(GroupId(2)).request(PEER), None);
        assert_eq!(budgets.next_turn(), None);
        budgets.release(GroupId(1));
        assert_eq!(budgets.next_turn(), Some(GroupId(2)));
    }
}
