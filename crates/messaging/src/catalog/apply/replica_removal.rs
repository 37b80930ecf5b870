//! Replica removal: the catalog orders it, and the broker confirms it.

use consensus::{GroupId, NodeId};

use super::Changed;
use crate::catalog::{Catalog, ChangedItem};

impl Catalog {
    /// Deletes a group and orders the removal of all its replicas.
    pub(super) fn delete_group(&mut self, group: GroupId) {
        let Some(placement) = self.state.groups.remove(&group) else { return };
        self.load.remove(&placement);
        self.moving.remove(&group);
        let arriving = placement.move_.and_then(|moving| moving.add);
        let generation = placement.generation + 1;
        for node in placement.nodes().chain(arriving) {
            self.order_removal(group, node, generation);
        }
        self.touch(ChangedItem::Group(group));
    }

    /// Orders `node` to remove its replica of `group`.
    pub(super) fn order_removal(&mut self, group: GroupId, node: NodeId, generation: u64) {
        self.state.leaving.entry(group).or_default().insert(node, generation);
    }

    /// Confirms removals. One whose generation does not match the pending order is ignored.
    pub(super) fn confirm_removals(&mut self, node: NodeId, copies: &[(GroupId, u64)]) -> Changed {
        let mut changed = Changed::Unchanged;
        for (group, generation) in copies {
            let Some(nodes) = self.state.leaving.get_mut(group) else { continue };
            if nodes.get(&node) != Some(generation) {
                continue;
            }
            nodes.remove(&node);
            if nodes.is_empty() {
                self.state.leaving.remove(group);
            }
            changed = Changed::Deleted;
            let now = self.state.now;
            if self.state.groups.contains_key(group) {
                self.change_group(*group, |placement| placement.left.push((node, now)));
            } else {
                self.touch(ChangedItem::Group(*group));
            }
        }
        changed
    }

    /// Marks a replica as corrupt, unless it has been removed or replaced since the report.
    pub(super) fn report_damaged(&mut self, node: NodeId, group: GroupId, since: u64) -> Changed {
        let reported = self.state.groups.get(&group).and_then(|placement| placement.replica(node));
        if reported.is_none_or(|reported| reported.since != since || reported.damaged) {
            return Changed::Unchanged;
        }
        self.change_group(group, |placement| {
            for replica in placement.replicas.iter_mut().filter(|replica| replica.node == node) {
                replica.damaged = true;
            }
        });
        Changed::Updated
    }

    /// Confirms all pending removals on behalf of a removed broker. O(pending removals).
    pub(super) fn abandon_removals(&mut self, node: NodeId) {
        let leaving = self.state.leaving.iter();
        let pending = leaving.filter_map(|(group, nodes)| Some((*group, *nodes.get(&node)?)));
        let pending: Vec<_> = pending.collect();
        self.confirm_removals(node, &pending);
    }
}
